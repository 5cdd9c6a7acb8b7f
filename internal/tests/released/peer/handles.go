package main

import (
	"example.com/etcd/concurrency"
)

func init() {
	kinds["LocalMutex"] = func(s *concurrency.Session, name string) handle {
		m := concurrency.NewLocalMutex(s, name)
		return handle{m.Lock, m.Unlock}
	}
	kinds["MultiMutex"] = func(s *concurrency.Session, name string) handle {
		m := concurrency.NewMultiMutex(s, name, name+" and another")
		return handle{m.Lock, m.Unlock}
	}
	kinds["RWMutex"] = func(s *concurrency.Session, name string) handle {
		m := concurrency.NewRWMutex(s, name)
		return handle{m.Lock, m.Unlock}
	}
	kinds["RWMutex, reading"] = func(s *concurrency.Session, name string) handle {
		m := concurrency.NewRWMutex(s, name)
		return handle{m.RLock, m.RUnlock}
	}
	kinds["Semaphore"] = func(s *concurrency.Session, name string) handle {
		m := concurrency.NewSemaphore(s, name, 2)
		return handle{m.Acquire, m.Release}
	}
	// Both participants have to enter, and to leave, at the same time.
	kinds["DoubleBarrier"] = func(s *concurrency.Session, name string) handle {
		b := concurrency.NewDoubleBarrier(s, name, 2)
		return handle{b.Enter, b.Leave}
	}
}
