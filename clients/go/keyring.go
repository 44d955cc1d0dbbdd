package sprawl

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	envelopeMagic   = "\x89SPE"
	envelopeVersion = 1
	envelopeFixed   = len(envelopeMagic) + 2 // The magic, the version and the key id's length.
	keyBytes        = 32
	nonceBytes      = 12
	tagBytes        = 16
)

var keyIDPattern = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// DecryptionReason is the cause of a [DecryptionError].
type DecryptionReason string

// The causes of a [DecryptionError].
const (
	NotEncrypted   DecryptionReason = "the payload is not encrypted"
	UnknownVersion DecryptionReason = "the envelope has an unknown version"
	UnknownKey     DecryptionReason = "the key is not in the keyring"
	Tampered       DecryptionReason = "the message was altered, or encrypted with another key"
)

// DecryptionError is a payload that a keyring rejects.
type DecryptionError struct {
	Reason DecryptionReason
	KeyID  string // Empty unless the envelope has a valid key id.
}

func (e *DecryptionError) Error() string {
	if e.KeyID == "" {
		return "sprawl: cannot decrypt: " + string(e.Reason)
	}
	return fmt.Sprintf("sprawl: cannot decrypt with key %q: %s", e.KeyID, e.Reason)
}

// Key is a named AES-256 key.
type Key struct {
	ID     string // 1 to 64 characters of A-Z, a-z, 0-9, '.', '_' and '-'
	Secret []byte `json:"-"` // 32 bytes
}

// Format prints the id only.
func (k Key) Format(state fmt.State, _ rune) { fmt.Fprintf(state, "Key(%s)", k.ID) }

// Keyring encrypts with its first key and decrypts with all of them. It is immutable.
type Keyring struct {
	ids     []string
	ciphers map[string]cipher.AEAD
}

// NewKeyring returns a keyring of at least one key.
func NewKeyring(keys ...Key) (*Keyring, error) {
	if len(keys) == 0 {
		return nil, invalid("the keyring has no keys")
	}
	ring := &Keyring{ciphers: map[string]cipher.AEAD{}}
	for i, key := range keys {
		// The errors give a position, because a misplaced secret could be in the id.
		switch {
		case !keyIDPattern.MatchString(key.ID):
			return nil, invalid("key %d: the id must be 1 to 64 characters of A-Za-z0-9._-", i+1)
		case len(key.Secret) != keyBytes:
			return nil, invalid("key %d has %d bytes; expected %d", i+1, len(key.Secret), keyBytes)
		case ring.ciphers[key.ID] != nil:
			return nil, invalid("key %d repeats the id of an earlier key", i+1)
		}
		block, err := aes.NewCipher(key.Secret)
		if err != nil {
			return nil, err
		}
		if ring.ciphers[key.ID], err = cipher.NewGCM(block); err != nil {
			return nil, err
		}
		ring.ids = append(ring.ids, key.ID)
	}
	return ring, nil
}

// isEmpty reports whether k is a zero value, which no constructor returns.
func (k *Keyring) isEmpty() bool { return k != nil && len(k.ids) == 0 }

// ParseKeyring parses lines of the form ID=BASE64. It ignores blank lines and # comments.
func ParseKeyring(text []byte) (*Keyring, error) {
	if !utf8.Valid(text) {
		return nil, invalid("the keyring is not UTF-8")
	}
	var keys []Key
	for i, line := range strings.Split(strings.TrimPrefix(string(text), "\ufeff"), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		id, encoded, _ := strings.Cut(line, "=")
		secret, err := base64.StdEncoding.DecodeString(strings.TrimSpace(encoded))
		if err != nil || len(secret) != keyBytes {
			return nil, invalid("keyring line %d: expected ID=BASE64 with %d bytes", i+1, keyBytes)
		}
		keys = append(keys, Key{ID: strings.TrimSpace(id), Secret: secret})
	}
	return NewKeyring(keys...)
}

// LoadKeyring reads a file in the format of [ParseKeyring].
func LoadKeyring(path string) (*Keyring, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("sprawl: cannot read the keyring: %w", err)
	}
	return ParseKeyring(text)
}

// Format prints the key ids only.
func (k Keyring) Format(state fmt.State, _ rune) { fmt.Fprintf(state, "Keyring%v", k.ids) }

// Encrypt returns the envelope of a payload, bound to the message's key.
func (k *Keyring) Encrypt(payload []byte, messageKey string) ([]byte, error) {
	if len(k.ids) == 0 {
		return nil, invalid("the keyring has no keys")
	}
	id := k.ids[0]
	headerEnd := envelopeFixed + len(id)
	out := make([]byte, 0, headerEnd+nonceBytes+len(payload)+tagBytes)
	out = append(append(out, envelopeMagic...), envelopeVersion, byte(len(id)))
	out = append(out, id...)[:headerEnd+nonceBytes]
	nonce := out[headerEnd:]
	rand.Read(nonce)
	return k.ciphers[id].Seal(out, nonce, payload, associatedData(out[:headerEnd], messageKey)), nil
}

// Decrypt returns the payload of an envelope, or a [*DecryptionError].
func (k *Keyring) Decrypt(envelope []byte, messageKey string) ([]byte, error) {
	rest, found := bytes.CutPrefix(envelope, []byte(envelopeMagic))
	switch {
	case !found:
		return nil, &DecryptionError{Reason: NotEncrypted}
	case len(rest) > 0 && rest[0] != envelopeVersion:
		return nil, &DecryptionError{Reason: UnknownVersion}
	case len(rest) < 2 || len(rest) < 2+int(rest[1])+nonceBytes+tagBytes:
		return nil, &DecryptionError{Reason: Tampered}
	}
	headerEnd := envelopeFixed + int(rest[1])
	id := string(envelope[envelopeFixed:headerEnd])
	aead := k.ciphers[id]
	if aead == nil {
		if !keyIDPattern.MatchString(id) {
			return nil, &DecryptionError{Reason: Tampered}
		}
		return nil, &DecryptionError{Reason: UnknownKey, KeyID: id}
	}
	nonce, sealed := envelope[headerEnd:headerEnd+nonceBytes], envelope[headerEnd+nonceBytes:]
	// A non-nil destination keeps an empty payload distinct from a null one.
	bound := associatedData(envelope[:headerEnd], messageKey)
	payload, err := aead.Open([]byte{}, nonce, sealed, bound)
	if err != nil {
		return nil, &DecryptionError{Reason: Tampered, KeyID: id}
	}
	return payload, nil
}

func associatedData(header []byte, messageKey string) []byte {
	return append(slices.Clip(header), messageKey...)
}
