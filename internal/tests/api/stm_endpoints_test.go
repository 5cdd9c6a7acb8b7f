package api_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// With several endpoints, the later reads of an attempt are sent in another way than with one.
func TestSTM_ReadsOneRevisionWithSeveralEndpoints(t *testing.T) {
	t.Parallel()
	s := newSTMFixture(t, server(t))
	endpoint := server(t).Endpoints()[0]
	client := etcdtest.Dial(t, endpoint, endpoint)

	_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
		stm.Get(s.key("first"))
		_, err := s.outside.Put(t.Context(), s.key("second"), "after the snapshot")
		assert.Empty(t, stm.Get(s.key("second")))
		return err
	})
	require.NoError(t, err)
}
