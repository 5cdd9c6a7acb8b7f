package concurrency

// LeaderStatus is what [RunLeader] knows about its election.
type LeaderStatus struct{}
