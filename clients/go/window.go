package sprawl

import "time"

// windowTarget is the amount of work that a consumer takes in one pull.
const windowTarget = 100 * time.Millisecond

// window sizes pulls by the application's pace, so that a slow consumer leaves the backlog to
// others.
type window struct {
	size     int
	count    int // The messages of the previous response, until the next pull is sized.
	received time.Time
}

func (w *window) onResponse(count int, now time.Time) {
	w.count, w.received = count, now
	if count == 0 {
		w.size = 1 // The pace before a pause says little about the messages after it.
	}
}

// resize returns the size of a pull that the application needs now.
func (w *window) resize(now time.Time, limit int) int {
	if w.count > 0 {
		paced := int64(w.count) * int64(windowTarget) / int64(max(now.Sub(w.received), 1))
		w.size = int(min(paced, int64(max(w.size, 2*w.count)), int64(limit)))
		w.count = 0
	}
	return max(w.size, 1)
}
