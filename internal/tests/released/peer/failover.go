package main

import "example.com/etcd/concurrency/failover"

func init() { dialOptions = failover.DialOptions() }
