package sprawl

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"sort"
	"strconv"
)

// topicRoutes finds the leader of a message's partition. It is immutable.
type topicRoutes struct {
	leaders   []string    // The node of each partition.
	ranges    []slotRange // Empty for modulo routing.
	oneLeader bool
}

type slotRange struct {
	start     uint64
	partition int
}

// decodeRoutes decodes the response to GET /topics/{topic}/routes, and returns the node that sent
// it.
func decodeRoutes(body []byte) (node string, routes *topicRoutes, err error) {
	var document struct {
		Node, Routing string
		Leaders       []string
		Ranges        []struct {
			Start     string
			Partition int
		}
	}
	if err := decodeJSON(body, &document); err != nil {
		return "", nil, err
	}
	malformed := fmt.Errorf("%w: malformed routes", ErrProtocol)
	leaders := document.Leaders
	if len(leaders) == 0 {
		return "", nil, malformed
	}
	isOther := func(leader string) bool { return leader != leaders[0] }
	routes = &topicRoutes{leaders: leaders, oneLeader: !slices.ContainsFunc(leaders, isOther)}
	if document.Routing == "modulo" {
		return document.Node, routes, nil
	}
	for _, r := range document.Ranges {
		start, err := strconv.ParseUint(r.Start, 16, 64)
		if err != nil || r.Partition < 0 || r.Partition >= len(leaders) {
			return "", nil, malformed
		}
		routes.ranges = append(routes.ranges, slotRange{start, r.Partition})
	}
	if document.Routing != "range" || len(routes.ranges) == 0 || routes.ranges[0].start != 0 {
		return "", nil, malformed
	}
	return document.Node, routes, nil
}

// leader returns the node that leads the partition of a message.
func (r *topicRoutes) leader(e *entry, idPrefix string) string {
	if r.oneLeader {
		return r.leaders[0]
	}
	var scratch [64]byte
	if e.key == "" {
		return r.leaders[r.partitionOfSlot(slotOf(e.appendID(scratch[:0], idPrefix)))]
	}
	key := append(scratch[:0], e.key...)
	if len(r.ranges) == 0 {
		return r.leaders[int(murmur2(key)&0x7fffffff)%len(r.leaders)]
	}
	return r.leaders[r.partitionOfSlot(slotOf(key))]
}

func (r *topicRoutes) partitionOfSlot(slot uint64) int {
	if len(r.ranges) == 0 {
		return int(slot % uint64(len(r.leaders)))
	}
	after := sort.Search(len(r.ranges), func(i int) bool { return r.ranges[i].start > slot })
	return r.ranges[after-1].partition
}

// slotOf returns the first 64 bits of the SHA-256 of a key or an id.
func slotOf(data []byte) uint64 {
	digest := sha256.Sum256(data)
	return binary.BigEndian.Uint64(digest[:])
}

// murmur2 is the 32-bit MurmurHash2, with Kafka's seed.
func murmur2(data []byte) uint32 {
	const seed, multiplier = 0x9747b28c, 0x5bd1e995
	hash := seed ^ uint32(len(data))
	for ; len(data) >= 4; data = data[4:] {
		word := littleEndian.Uint32(data) * multiplier
		word = (word ^ (word >> 24)) * multiplier
		hash = (hash * multiplier) ^ word
	}
	if len(data) > 0 {
		var tail [4]byte
		copy(tail[:], data)
		hash = (hash ^ littleEndian.Uint32(tail[:])) * multiplier
	}
	hash = (hash ^ (hash >> 13)) * multiplier
	return hash ^ (hash >> 15)
}
