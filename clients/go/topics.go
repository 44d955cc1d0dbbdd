package sprawl

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"time"
)

// Unlimited removes the limit of a duration or a size in a [TopicConfig].
const Unlimited = -1

// TopicConfig holds the settings of a topic. Fields with a zero value are omitted from a request.
type TopicConfig struct {
	Partitions      int
	Replication     int
	MinInSync       int
	Durability      string        // "fsync", "replicated" or "leader"
	Retention       time.Duration // or Unlimited
	RetentionBytes  int64         // or Unlimited
	TTL             time.Duration // or Unlimited
	MaxMessageBytes int64         // or Unlimited
	DeadLetterTopic string
	Compaction      *bool
	Tier            string // "memory", "disk" or "cloud"
	Routing         string // "range" or "modulo"
	// Extra holds further settings under their names in the HTTP API, such as "auto_split". It
	// overrides the fields above, and a nil value resets a setting.
	Extra map[string]any
	// Warnings lists saved settings that cannot take full effect yet. Only responses set it.
	Warnings []string
}

// Topic describes a topic and its partitions.
type Topic struct {
	Name         string
	Config       TopicConfig
	MessageCount *int64 // nil while a partition's leader is unavailable
	Partitions   []Partition
}

// Partition describes a partition. The offsets are nil while its leader is unavailable.
type Partition struct {
	Partition   int      `json:"partition"`
	Leader      string   `json:"leader"`
	Replicas    []string `json:"replicas"`
	InSync      []string `json:"in_sync"`
	Serving     bool     `json:"serving"`
	StartOffset *int64   `json:"start_offset"`
	EndOffset   *int64   `json:"end_offset"`
}

// TopicSummary is an entry of [Client.ListTopics].
type TopicSummary struct {
	Name            string `json:"name"`
	Partitions      int    `json:"partitions"`
	MessageCount    *int64 `json:"message_count"` // nil while a leader is unavailable
	SubscriberCount int    `json:"subscriber_count"`
}

func (t TopicConfig) check() error {
	if min(t.Retention, t.TTL) < Unlimited {
		return invalid("Retention and TTL must be positive or Unlimited")
	}
	return nil
}

// CreateTopic creates a topic. If it exists, CreateTopic changes only the given settings.
func (c *Client) CreateTopic(
	ctx context.Context, name string, config TopicConfig,
) (TopicConfig, error) {
	if err := config.check(); err != nil {
		return TopicConfig{}, err
	}
	req, err := jsonRequest("PUT", "/topics/"+url.PathEscape(name), config.fields())
	if err != nil {
		return TopicConfig{}, err
	}
	req.header = http.Header{"If-None-Match": {"*"}}
	var out topicDocument
	if err := c.retry(ctx, req, &out); status(err) == http.StatusPreconditionFailed {
		return c.UpdateTopic(ctx, name, config)
	} else if err != nil {
		return TopicConfig{}, err
	}
	return out.config(), nil
}

// UpdateTopic changes only the given settings.
func (c *Client) UpdateTopic(
	ctx context.Context, name string, config TopicConfig,
) (TopicConfig, error) {
	if err := config.check(); err != nil {
		return TopicConfig{}, err
	}
	var out topicDocument
	if err := c.callTopic(ctx, "PATCH", name, config.fields(), &out); err != nil {
		return TopicConfig{}, err
	}
	return out.config(), nil
}

// DescribeTopic returns a topic's settings and the state of its partitions.
func (c *Client) DescribeTopic(ctx context.Context, name string) (Topic, error) {
	var out struct {
		Config       topicDocument
		MessageCount *int64 `json:"message_count"`
		Partitions   []Partition
	}
	if err := c.callTopic(ctx, "GET", name, nil, &out); err != nil {
		return Topic{}, err
	}
	return Topic{name, out.Config.config(), out.MessageCount, out.Partitions}, nil
}

// ListTopics returns the topics, sorted by name.
func (c *Client) ListTopics(ctx context.Context) ([]TopicSummary, error) {
	var out struct{ Topics []TopicSummary }
	err := c.call(ctx, "GET", "/topics", nil, &out)
	return out.Topics, err
}

// DeleteTopic deletes a topic and its messages.
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	return c.callTopic(ctx, "DELETE", name, nil, nil)
}

func (c *Client) callTopic(ctx context.Context, method, name string, in, out any) error {
	if name == "" {
		return invalid("the topic name is empty")
	}
	return c.call(ctx, method, "/topics/"+url.PathEscape(name), in, out)
}

func (t TopicConfig) fields() map[string]any {
	fields := map[string]any{}
	setField(fields, "partitions", t.Partitions)
	setField(fields, "replication", t.Replication)
	setField(fields, "min_in_sync", t.MinInSync)
	setField(fields, "durability", t.Durability)
	setField(fields, "dead_letter_topic", t.DeadLetterTopic)
	setField(fields, "compaction", t.Compaction)
	setField(fields, "tier", t.Tier)
	setField(fields, "routing", t.Routing)
	setDuration(fields, "retention", t.Retention)
	setDuration(fields, "ttl", t.TTL)
	setSize(fields, "retention_bytes", t.RetentionBytes)
	setSize(fields, "max_message_bytes", t.MaxMessageBytes)
	maps.Copy(fields, t.Extra)
	return fields
}

func setField[T comparable](fields map[string]any, name string, value T) {
	var zero T
	if value != zero {
		fields[name] = value
	}
}

func setDuration(fields map[string]any, name string, value time.Duration) {
	if value == Unlimited {
		fields[name] = nil
	} else if value != 0 {
		fields[name] = formatDuration(value)
	}
}

func setSize(fields map[string]any, name string, value int64) {
	if value == Unlimited {
		fields[name] = nil
	} else {
		setField(fields, name, value)
	}
}

// topicDocument is the JSON form of a topic's settings in a response.
type topicDocument struct {
	Partitions, Replication   int
	Durability, Tier, Routing string
	Retention, TTL            *float64
	Compaction                bool
	Warnings                  []string
	MinInSync                 int    `json:"min_in_sync"`
	RetentionBytes            *int64 `json:"retention_bytes"`
	MaxMessageBytes           *int64 `json:"max_message_bytes"`
	DeadLetterTopic           string `json:"dead_letter_topic"`
	AutoSplit                 any    `json:"auto_split"`
}

func (d topicDocument) config() TopicConfig {
	duration := func(seconds *float64) time.Duration {
		if seconds == nil {
			return Unlimited
		}
		return fromSeconds(*seconds)
	}
	size := func(bytes *int64) int64 {
		if bytes == nil {
			return Unlimited
		}
		return *bytes
	}
	return TopicConfig{
		Partitions:      d.Partitions,
		Replication:     d.Replication,
		MinInSync:       d.MinInSync,
		Durability:      d.Durability,
		Retention:       duration(d.Retention),
		RetentionBytes:  size(d.RetentionBytes),
		TTL:             duration(d.TTL),
		MaxMessageBytes: size(d.MaxMessageBytes),
		DeadLetterTopic: d.DeadLetterTopic,
		Compaction:      &d.Compaction,
		Tier:            d.Tier,
		Routing:         d.Routing,
		Extra:           map[string]any{"auto_split": d.AutoSplit},
		Warnings:        d.Warnings,
	}
}
