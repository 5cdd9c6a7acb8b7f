package workload

import (
	"encoding/binary"
	"fmt"
	"hash/crc64"
	"time"
)

// Checksum identifies the messages of a run in virtual time: their contents, their order, and when they were sent.
type Checksum uint64

var checksumTable = crc64.MakeTable(crc64.ECMA)

// Include adds a message that is sent now.
func (c *Checksum) Include(message []byte) {
	now := binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano()))
	sum := crc64.Update(uint64(*c), checksumTable, now)
	*c = Checksum(crc64.Update(sum, checksumTable, message))
}

// String returns 16 hexadecimal digits.
func (c Checksum) String() string { return fmt.Sprintf("%016x", uint64(c)) }
