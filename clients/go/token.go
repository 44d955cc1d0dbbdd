package sprawl

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode"
)

const tokenCacheTime = time.Minute

// tokenSource returns the bearer token, and replaces the rejected one if it can. It is a closure,
// so that fmt cannot reach the token.
type tokenSource func(ctx context.Context, rejected *string) (string, error)

func newTokenSource(config Config) (tokenSource, error) {
	var token string
	if config.Token != "" { // The zero value means that the field is not set.
		var err error
		if token, err = cleanToken(config.Token); err != nil {
			return nil, err
		}
	}
	switch {
	case config.TokenProvider == nil:
		return func(context.Context, *string) (string, error) { return token, nil }, nil
	case token != "":
		return nil, invalid("TokenProvider excludes Token")
	}
	var expires time.Time
	turn := make(chan struct{}, 1) // A mutex whose wait ends with a context.
	return func(ctx context.Context, rejected *string) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, config.RequestTimeout)
		defer cancel()
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
			return "", fmt.Errorf("%w: %w", ErrTokenProvider, ctx.Err())
		}
		if time.Now().Before(expires) && (rejected == nil || *rejected != token) {
			return token, nil
		}
		expires = time.Time{}
		secret, err := config.TokenProvider(ctx)
		if err == nil {
			token, err = cleanToken(secret)
		}
		if err != nil {
			return "", fmt.Errorf("%w: %w", ErrTokenProvider, err)
		}
		expires = time.Now().Add(tokenCacheTime)
		return token, nil
	}, nil
}

func cleanToken(secret Secret) (string, error) {
	token := strings.TrimSpace(string(secret))
	if token == "" {
		return "", invalid("the token is empty")
	}
	if strings.ContainsFunc(token, unicode.IsControl) {
		return "", invalid("Token contains a control character")
	}
	return token, nil
}
