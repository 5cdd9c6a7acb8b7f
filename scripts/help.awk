# Prints the headings and the documented targets of the Makefile, and the steps of each tier, which are in the variable of its name.
BEGIN { FS = ":.*## " }
/^## / { printf "\n%s\n", substr($0, 4) }
/^[a-z-]+:.*## / { printf "  %-15s %s\n", $1, $2 }
/^check:/ { printf "  %-15s %s\n", "", check }
/^nightly:/ { printf "  %-15s %s\n", "", nightly }
