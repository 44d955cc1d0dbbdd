package sprawl

import (
	"fmt"
	"net/http"
	"strings"
)

// writerLane numbers the batches of a lane for the Sprawl-Writer header. A partition remembers the
// generated ids of a lane's newest batch, however much other traffic it gets.
type writerLane struct {
	producer *Producer
	id       uint64
	number   uint64 // The number of the current batch.
}

func newWriterLane(p *Producer) writerLane {
	return writerLane{producer: p, id: p.writerLanes.Add(1), number: 1}
}

// header returns the header of every request of the current batch.
func (w *writerLane) header(b *batch) http.Header {
	if b.hasResend {
		// The node would take the resent id for one of this batch.
		return nil
	}
	name := strings.TrimSuffix(w.producer.idPrefix, "-")
	return http.Header{"Sprawl-Writer": {fmt.Sprintf("%s/%d/%d", name, w.id, w.number)}}
}

// finish moves past a batch whose messages all have their outcomes. The caller holds the mutex.
func (w *writerLane) finish(b *batch) {
	if b.hasUnknown {
		// A higher number would make the partitions forget ids that the application may resend.
		*w = newWriterLane(w.producer)
		return
	}
	w.number++
}
