package fleet_test

// subject is a job that a fleet can do with upstream's package or a recipe, and in one or more ways with this package.
type subject struct {
	name     string
	phases   []phase
	upstream side
	here     []side
}

// side is one way to do the job.
type side struct {
	name    string
	program program
	permits int // 0 for an exclusive lock
}

var queuePhases = []phase{start, idle, replacement, reconnect, lateReconnect, handOver}

// Subjects with one of etcd's recipes go through no compaction, which opens those barriers and makes those readers spin.
var subjects = []subject{
	{"election", queuePhases, side{name: "Campaign", program: upstreamCandidate}, []side{{name: "RunLeader", program: candidate}}},
	{
		"observed election", queuePhases,
		side{name: "Observe", program: upstreamObserver},
		[]side{{name: "WithStatus", program: observer}},
	},
	{"lock", queuePhases, side{name: "upstream's Mutex", program: upstreamMutex}, []side{
		{name: "Mutex", program: mutex},
		{name: "Locks", program: locks},
		{name: "Semaphore", program: semaphore, permits: permits}, // There is no recipe for permits.
	}},
	{
		"readers behind a writer",
		[]phase{start, idle, replacement, reconnect, opening},
		side{name: "recipe", program: recipeRWMutex},
		[]side{{name: "RWMutex", program: rwMutex}},
	},
	{
		"barrier",
		[]phase{start, idle, replacement, reconnect, opening},
		side{name: "recipe", program: recipeBarrier},
		[]side{{name: "Barrier", program: barrier}},
	},
	{
		"double barrier",
		[]phase{start.whileAllWait(), idle.whileAllWait(), replacement.whileAllWait(), reconnect.whileAllWait(), lastEntry, departure},
		side{name: "recipe", program: recipeDoubleBarrier},
		[]side{{name: "DoubleBarrier", program: doubleBarrier}},
	},
	{"transaction", queuePhases, side{name: "STM and Watch", program: watchingSTM}, []side{{name: "STM.Retry", program: retryingSTM}}},
}
