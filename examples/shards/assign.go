package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
)

const shards = 200

// assign returns the owner of each shard. All replicas get the same result from the same identities.
//
// Each pair of a shard and a replica has a rank that doesn't depend on the other replicas, so most shards stay
// where they are when one comes or goes. The best pairs come first, until a replica has its share.
func assign(replicas []string) (owners [shards]string) {
	type pair struct {
		rank    [sha256.Size]byte
		shard   int
		replica string
	}
	replicas = slices.Compact(slices.Sorted(slices.Values(replicas)))
	var pairs []pair
	for _, replica := range replicas {
		for shard := range shards {
			pairs = append(pairs, pair{sha256.Sum256(fmt.Append(nil, shard, "/", replica)), shard, replica})
		}
	}
	slices.SortFunc(pairs, func(a, b pair) int { return bytes.Compare(a.rank[:], b.rank[:]) })

	load := map[string]int{}
	for extra := range 2 { // the second round hands out the remainder
		for _, p := range pairs {
			if owners[p.shard] == "" && load[p.replica] < shards/len(replicas)+extra {
				owners[p.shard] = p.replica
				load[p.replica]++
			}
		}
	}
	return owners
}
