package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestParse(t *testing.T) {
	o, err := parse(strings.Fields("-duration 5s -seed 7 -upstream -fail-fast -evidence here"))
	require.NoError(t, err)
	assert.Equal(t, 5*time.Second, o.duration)
	assert.Equal(t, uint64(7), o.seed)
	assert.Equal(t, "here", o.evidence)
	assert.Equal(t, "upstream", o.subject.Name)
	assert.True(t, o.failFast)
}

func TestParseRefuses(t *testing.T) {
	for flags, complaint := range map[string]string{
		"-duration 5ms": "too short",
		"-slack 0":      "never busy",
		"more":          "no flag",
	} {
		_, err := parse(strings.Fields(flags))
		assert.ErrorContains(t, err, complaint, flags)
	}
}
