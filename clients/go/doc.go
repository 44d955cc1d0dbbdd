// Package sprawl is the Go client of the Sprawl publish/subscribe broker.
//
// A [Client] holds the connections to a cluster and administers topics. [Client.NewProducer]
// returns a batching [Producer], and [Client.Subscribe] returns a [Consumer] for a subscription or
// a consumer group. All three are safe for concurrent use. A [Keyring] adds end-to-end encryption.
//
// In every configuration struct, the zero value of a field selects its default.
package sprawl

// Version is the version of this module.
const Version = "0.3.0"

// Ptr returns a pointer to value, for optional fields such as [Message.Priority].
//
//go:fix inline
func Ptr[T any](value T) *T { return new(value) }
