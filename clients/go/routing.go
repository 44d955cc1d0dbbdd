package sprawl

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"
)

const (
	// routeCacheTime is the time for which routes, a failed lookup or a node's failure are kept.
	routeCacheTime  = 30 * time.Second
	lookupTimeout   = 5 * time.Second
	maxRoutedTopics = 1_000
)

// router sends a producer's messages to the leaders of their partitions. Routes are only a hint,
// because every node forwards messages, so a send never waits for a lookup.
type router struct {
	producer *Producer

	mutex     sync.Mutex
	topics    map[string]cachedRoutes
	lookingUp bool
}

type cachedRoutes struct {
	routes  *topicRoutes // Nil after a failed lookup.
	expires time.Time
}

// part holds the messages of an attempt that go to one URL, in their order.
type part struct {
	node    int // An index of Client.nodes, or currentNode.
	entries []*entry
}

// split divides messages by the URL of their leader. It uses one snapshot of the routes, so the
// messages of a topic and key stay in one part.
func (r *router) split(pending []*entry) []part {
	client := r.producer.client
	if len(client.nodes) == 1 {
		return []part{{currentNode, pending}}
	}
	routes := r.snapshot(pending)
	urls := client.nodeIDs.urls()
	current := int(client.current.Load())
	var parts []part
	for _, e := range pending {
		node := currentNode
		if topic := routes[e.topic]; topic != nil {
			if index, ok := urls[topic.leader(e, r.producer.idPrefix)]; ok && index != current {
				node = index
			}
		}
		i := slices.IndexFunc(parts, func(p part) bool { return p.node == node })
		if i < 0 {
			i = len(parts)
			parts = append(parts, part{node: node})
		}
		parts[i].entries = append(parts[i].entries, e)
	}
	return parts
}

// snapshot returns the routes of the messages' topics, and starts a lookup if one is due.
func (r *router) snapshot(pending []*entry) map[string]*topicRoutes {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	now := time.Now()
	routes := map[string]*topicRoutes{}
	previous, due := "", ""
	for _, e := range pending {
		if e.topic == previous {
			continue
		}
		previous = e.topic
		cached := r.topics[e.topic]
		routes[e.topic] = cached.routes
		if due == "" && !now.Before(cached.expires) {
			due = e.topic
		}
	}
	if due != "" && !r.lookingUp && r.makeRoom(due, now) {
		r.lookingUp = true
		r.producer.workers.Go(func() { r.refresh(r.producer.running, due) })
	}
	return routes
}

// makeRoom reports whether the cache can hold a topic. The caller holds the mutex.
func (r *router) makeRoom(topic string, now time.Time) bool {
	if _, ok := r.topics[topic]; ok || len(r.topics) < maxRoutedTopics {
		return true
	}
	maps.DeleteFunc(r.topics, func(_ string, c cachedRoutes) bool { return !now.Before(c.expires) })
	return len(r.topics) < maxRoutedTopics
}

// refresh asks the URLs whose node is unknown for a topic's routes. If none of them has the
// routes, it asks the current URL, so that a node that stays down cannot prevent a refresh.
func (r *router) refresh(ctx context.Context, topic string) {
	client := r.producer.client
	var routes *topicRoutes
	unknown := client.nodeIDs.unknown()
	for _, node := range unknown {
		if answer := r.ask(ctx, node, topic); answer != nil {
			routes = answer
		}
	}
	if current := int(client.current.Load()); routes == nil && !slices.Contains(unknown, current) {
		routes = r.ask(ctx, current, topic)
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.topics[topic] = cachedRoutes{routes, time.Now().Add(routeCacheTime)}
	r.lookingUp = false
}

// ask returns the routes that one URL reports, or nil, and learns the node of that URL.
func (r *router) ask(ctx context.Context, node int, topic string) *topicRoutes {
	if ctx.Err() != nil {
		return nil
	}
	client := r.producer.client
	body, err := client.attemptAt(ctx, node, request{
		method:     "GET",
		path:       "/topics/" + url.PathEscape(topic) + "/routes",
		timeout:    min(lookupTimeout, client.requestTimeout),
		noFailover: true,
	})
	if err != nil {
		return nil
	}
	id, routes, err := decodeRoutes(body)
	if err != nil {
		return nil
	}
	client.nodeIDs.learn(node, id)
	return routes
}

// nodeIDs records which node answers at each of a client's URLs.
type nodeIDs struct {
	mutex sync.Mutex
	nodes []nodeID // By the index of the URL.
}

type nodeID struct {
	id        string // Empty if it is unknown.
	notBefore time.Time
}

// urls returns the index of a URL for each known node.
func (n *nodeIDs) urls() map[string]int {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	urls := map[string]int{}
	for index, node := range n.nodes {
		if node.id != "" {
			urls[node.id] = index
		}
	}
	return urls
}

// unknown returns the URLs whose node is unknown, except those that have failed recently.
func (n *nodeIDs) unknown() (indexes []int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for index, node := range n.nodes {
		if node.id == "" && !time.Now().Before(node.notBefore) {
			indexes = append(indexes, index)
		}
	}
	return indexes
}

// learn records the node of a URL, unless the URL has failed recently.
func (n *nodeIDs) learn(index int, id string) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if !time.Now().Before(n.nodes[index].notBefore) {
		n.nodes[index].id = id
	}
}

// forget stops the routing to a URL that has failed.
func (n *nodeIDs) forget(index int) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.nodes[index] = nodeID{notBefore: time.Now().Add(routeCacheTime)}
}
