package failover_test

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
)

// The options are the only change to a program. They cover its locks and its own requests.
func Example() {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{"localhost:2379"}, // list all members of your cluster
		DialOptions: failover.DialOptions(),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second))
	defer locks.Close(context.Background())

	ship := func(ctx context.Context, held *concurrency.Held) error {
		// A write that is in flight when its member freezes doesn't move, so it needs a deadline.
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		resp, err := client.Txn(ctx).If(held.IsOwner()).Then(clientv3.OpPut("status/42", "shipped")).Commit()
		if err == nil && !resp.Succeeded {
			return concurrency.ErrLockLost
		}
		return err
	}
	if err := locks.Do(context.Background(), concurrency.Name("orders", "42"), ship); err != nil {
		log.Print(err) // the order may have been shipped, unless err matches ErrNotAcquired
		return
	}
	fmt.Println("the order is shipped")

	// Output: the order is shipped
}
