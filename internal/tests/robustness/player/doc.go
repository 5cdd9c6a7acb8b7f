// Package player builds and runs the player of the simulation: the test binary that plays one seed in each process.
//
// A seed replays only if its process allocates the same memory in the same order each time, see the package overlay. Even
// the length of a path can change that. So every process gets the same name, arguments and environment, and a new working
// folder that it knows only by relative paths. What it is to play is a file in that folder.
//
// Under the overlay no real timer fires, so a process can't notice that it is stuck. Its parent watches it, and has to be
// built with plain Go.
package player
