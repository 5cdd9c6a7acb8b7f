# Prints the headings and the documented targets of the Makefile.
BEGIN { FS = ":.*## " }
/^## / { printf "\n%s\n", substr($0, 4) }
/^[a-z-]+:.*## / { printf "  %-14s %s\n", $1, $2 }
