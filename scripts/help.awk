# Prints the headings and the documented targets of the Makefile, and below check the variable steps.
BEGIN { FS = ":.*## " }
/^## / { printf "\n%s\n", substr($0, 4) }
/^[a-z-]+:.*## / { printf "  %-15s %s\n", $1, $2 }
/^check:/ { printf "  %-15s %s\n", "", steps }
