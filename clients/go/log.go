package sprawl

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"time"
)

const outageWarningInterval = 30 * time.Second

type outage struct {
	mutex sync.Mutex
	// warned outlives a recovery, so that one failing partition among healthy ones cannot flood
	// the log.
	warned time.Time
	open   bool
}

func (c *Client) log() *slog.Logger { return cmp.Or(c.logger, slog.Default()) }

// logOutage takes the result of an attempt. It logs the start of an outage, a periodic reminder,
// and its end.
func (c *Client) logOutage(ctx context.Context, err error) {
	failed := retryable(err) && status(err) != http.StatusTooManyRequests &&
		!errors.Is(ctx.Err(), context.Canceled)
	o := &c.outage
	o.mutex.Lock()
	defer o.mutex.Unlock()
	switch {
	case err == nil && o.open:
		o.open = false
		c.log().Info("sprawl: the cluster is available again")
	case failed && time.Since(o.warned) >= outageWarningInterval:
		o.warned, o.open = time.Now(), true
		c.log().Warn("sprawl: the cluster is unavailable; retrying", "error", err)
	}
}
