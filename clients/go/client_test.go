package sprawl

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestClientFailsOverAndStaysOnTheWorkingNode(t *testing.T) {
	t.Parallel()
	var visits record[string]
	hung := serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	gateway := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		visits.add("gateway")
		w.WriteHeader(502)
	})
	working := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		visits.add("working")
		io.WriteString(w, `{"topics":[{"name":"t"}]}`)
	})
	nodes := []string{unreachable(t), hung, gateway, working + "/"}
	client := must(NewClient(Config{Nodes: nodes, RequestTimeout: 5 * time.Second}))
	for range 2 {
		equal(t, must(client.ListTopics(testContext(t))), []TopicSummary{{Name: "t"}})
	}
	equal(t, visits.all(), []string{"gateway", "working", "working"})
}

func TestUntrustedCertificatesAreNotRetried(t *testing.T) {
	ctx := testContext(t)
	_, err := connect(t, unreachable(t), unreachable(t)).ListTopics(ctx)
	equal(t, errors.As(err, new(*tls.CertificateVerificationError)), true)
	matches(t, ctx.Err(), nil)
}

func TestRedirectIsAnError(t *testing.T) {
	var paths record[string]
	client := connect(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		paths.add(r.RequestURI)
		http.Redirect(w, r, "/elsewhere", http.StatusTemporaryRedirect)
	}))
	var api *APIError
	equal(t, errors.As(client.DeleteTopic(testContext(t), "a/b?"), &api), true)
	equal(t, api.Status, 307)
	equal(t, paths.all(), []string{"/topics/a%2Fb%3F"})
}

func TestDeleteSucceedsIfAnUnknownAttemptRemovedTheTopic(t *testing.T) {
	var attempts record[bool]
	client := connect(t, serve(t, func(w http.ResponseWriter, _ *http.Request) {
		if attempts.add(true) == 1 {
			problem(w, 504, "")
		} else {
			problem(w, 404, "")
		}
	}))
	matches(t, client.DeleteTopic(testContext(t), "t"), nil)
	matches(t, client.DeleteTopic(testContext(t), "t"), ErrNotFound)
}

func TestUpdateSendsOnlyTheGivenSettings(t *testing.T) {
	var requests record[string]
	client := connect(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		requests.add(r.Method + " " + string(must(io.ReadAll(r.Body))))
		io.WriteString(w, `{"retention":null,"ttl":1.5}`)
	}))
	update := TopicConfig{Retention: Unlimited, TTL: fromSeconds(1.5), Compaction: new(false)}
	config := must(client.UpdateTopic(testContext(t), "t", update))
	equal(t, requests.all(), []string{`PATCH {"compaction":false,"retention":null,"ttl":"1500ms"}`})
	equal(t, []time.Duration{config.Retention, config.TTL}, []time.Duration{Unlimited, update.TTL})
}

func TestTokenAndClientCertificateAreSent(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(
		func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, `{"topics":[{"name":%q}]}`, r.Header.Get("Authorization"))
		}))
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	defer server.Close()
	write := func(kind string, der []byte) string {
		name := filepath.Join(t.TempDir(), "file.pem")
		text := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
		matches(t, os.WriteFile(name, text, 0o600), nil)
		return name
	}
	certificate := write("CERTIFICATE", server.Certificate().Raw)
	key := must(x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey))
	client := must(NewClient(Config{
		Nodes: []string{server.URL}, Token: "abc\n",
		CAFile: certificate, CertFile: certificate, KeyFile: write("PRIVATE KEY", key),
	}))
	equal(t, must(client.ListTopics(testContext(t)))[0].Name, "Bearer abc")
}

func TestInvalidSettingsAreRejectedWithoutShowingSecrets(t *testing.T) {
	nodes := []string{serve(t, nil)}
	config := Config{Nodes: nodes, Token: "hunter2"}
	client := must(NewClient(config))
	shown := []any{config, client, Message{Key: "k", Headers: map[string]string{"a": "hunter2"}}}
	reject := func(_ any, err error) {
		matches(t, err, ErrInvalid)
		shown = append(shown, err)
	}
	reject(NewClient(Config{}))
	reject(NewClient(Config{Nodes: []string{"node:9070"}}))
	reject(NewClient(Config{Nodes: []string{"http://user:hunter2@node"}}))
	reject(NewClient(Config{Nodes: nodes, Token: "hunter2\nx"}))
	reject(client.NewProducer(ProducerConfig{DeliveryTimeout: 101 * time.Second}))
	reject(NewClient(Config{Nodes: nodes, Token: " \n"}))
	reject(client.NewProducer(ProducerConfig{Keyring: &Keyring{}}))
	reject(client.NewProducer(ProducerConfig{MaxInFlight: 5}))
	reject(client.Subscribe(testContext(t), ConsumerConfig{Subscription: "s", Group: "g"}))
	equal(t, strings.Contains(fmt.Sprintf("%+v %#v", shown, shown), "hunter2"), false)
}

func TestCreateUpdatesAnExistingTopic(t *testing.T) {
	var requests record[string]
	client := connect(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader([]int{412, 200}[requests.add(r.Method+r.Header.Get("If-None-Match"))-1])
		io.WriteString(w, "{}")
	}))
	must(client.CreateTopic(testContext(t), "t", TopicConfig{}))
	equal(t, requests.all(), []string{"PUT*", "PATCH"})
}

func TestProvidedTokenIsRetriedReplacedAndCached(t *testing.T) {
	var sent record[string]
	node := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if sent.add(r.Header.Get("Authorization")) == 1 {
			w.WriteHeader(401)
		}
		io.WriteString(w, "{}")
	})
	var log strings.Builder
	config, calls := Config{Nodes: []string{node}}, 0
	config.Logger = slog.New(slog.NewTextHandler(&log, nil))
	config.TokenProvider = func(context.Context) (Secret, error) {
		if calls++; calls <= 2 {
			return "", errors.New("no vault")
		}
		return Secret(fmt.Sprint(calls)), nil
	}
	client := must(NewClient(config))
	must(client.ListTopics(testContext(t)))
	must(client.ListTopics(testContext(t)))
	equal(t, sent.all(), []string{"Bearer 3", "Bearer 4", "Bearer 4"})
	equal(t, strings.Count(log.String(), "no vault"), 1)
	equal(t, strings.Count(log.String(), "available again"), 1)
}
