package rawclient

import (
	"context"

	v3 "go.etcd.io/etcd/client/v3"
)

// Txn is a transaction without nesting, of the few operations that locks need. It is much smaller
// than the client's operations, and cheaper to send.
type Txn struct {
	If         []Guard
	Then, Else []Op
}

// Guard is true if all keys from Key to End, or Key alone if End is empty, have the create revision
// Rev. If there is no such key, its revision counts as 0.
type Guard struct {
	Key, End string
	Rev      int64
	Before   bool // the revisions have to be smaller than Rev instead
}

// Op is one operation of a [Txn].
type Op struct {
	Kind     OpKind
	Key, End string // End only for Read; empty for Key alone
	Newest   int    // if positive, Read returns so many keys at most, the newest first
	Oldest   bool   // Read returns only the oldest key
	Value    string
	Lease    v3.LeaseID
}

// OpKind says what an [Op] does.
type OpKind int

// The kinds of operation.
const (
	Read OpKind = iota // keys without their values
	Get                // one key with its value
	Put
	Delete
)

// Commit sends the transaction once.
func (c *Client) Commit(ctx context.Context, txn Txn) (*v3.TxnResponse, error) {
	if !c.KVReplaced() {
		return c.direct.commit(ctx, txn)
	}
	t := c.client.Txn(ctx)
	if len(txn.If) > 0 {
		t = t.If(encodeAll(txn.If, Guard.public)...)
	}
	return t.Then(encodeAll(txn.Then, Op.public)...).Else(encodeAll(txn.Else, Op.public)...).Commit()
}

func (g Guard) public() v3.Cmp {
	cmp := v3.Compare(v3.CreateRevision(g.Key), "=", g.Rev)
	if g.Before {
		cmp = v3.Compare(v3.CreateRevision(g.Key), "<", g.Rev)
	}
	if g.End != "" {
		return cmp.WithRange(g.End)
	}
	return cmp
}

func (op Op) public() v3.Op {
	switch op.Kind {
	case Get:
		return v3.OpGet(op.Key)
	case Put:
		return v3.OpPut(op.Key, op.Value, v3.WithLease(op.Lease))
	case Delete:
		return v3.OpDelete(op.Key)
	}
	opts := []v3.OpOption{v3.WithKeysOnly()}
	if op.End != "" {
		opts = append(opts, v3.WithRange(op.End))
	}
	if op.Newest > 0 {
		opts = append(opts, v3.WithLimit(int64(op.Newest)), v3.WithSort(v3.SortByCreateRevision, v3.SortDescend))
	} else if op.Oldest {
		opts = append(opts, v3.WithLimit(1), v3.WithSort(v3.SortByCreateRevision, v3.SortAscend))
	}
	return v3.OpGet(op.Key, opts...)
}

func encodeAll[From, To any](all []From, encode func(From) To) []To {
	encoded := make([]To, len(all))
	for i, from := range all {
		encoded[i] = encode(from)
	}
	return encoded
}
