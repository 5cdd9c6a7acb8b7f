package concurrency_test

// TestExamples_PausedHolder adds this file to the examples.

import (
	"log"
	"net/http"
	"os"
)

// pause waits for the test, if that has chosen this moment.
func pause(moment string) {
	if moment != os.Getenv("PAUSE_AT") {
		return
	}
	resp, err := http.Get(os.Getenv("PAUSE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	resp.Body.Close()
}
