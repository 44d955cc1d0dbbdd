package sprawl

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
)

// Compression is the content coding of HTTP bodies.
type Compression int

const (
	// CompressionNone sends and accepts only uncompressed bodies.
	CompressionNone Compression = iota
	// CompressionGzip compresses request bodies of at least 1 KiB, and asks for compressed
	// responses. Nodes of version 0.3.0 reject a compressed request with status 415.
	CompressionGzip
)

const (
	gzipCoding       = "gzip"
	minCompressBytes = 1024
	// maxGzipRatio is the most by which DEFLATE can shrink data.
	maxGzipRatio = 1032
)

// compressor is pooled, because a gzip.Writer has hundreds of kilobytes of state.
type compressor struct {
	writer *gzip.Writer
	output bytes.Buffer
}

var compressors = sync.Pool{New: func() any {
	// Only an invalid level is an error.
	writer, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed)
	return &compressor{writer: writer}
}}

func (c Compression) validate() error {
	if c != CompressionNone && c != CompressionGzip {
		return invalid("Compression must be CompressionNone or CompressionGzip")
	}
	return nil
}

// encode returns a request as it is sent. It changes neither the body nor the header of req.
func (c Compression) encode(req request) request {
	if c == CompressionNone {
		return req
	}
	req.header = req.header.Clone()
	if req.header == nil {
		req.header = http.Header{}
	}
	req.header.Set("Accept-Encoding", gzipCoding)
	if len(req.body) < minCompressBytes {
		return req
	}
	if compressed := compress(req.body); len(compressed) < len(req.body) {
		req.body = compressed
		req.header.Set("Content-Encoding", gzipCoding)
	}
	return req
}

// decode returns the content of a response. Its errors match ErrProtocol.
func (c Compression) decode(header http.Header, body []byte) ([]byte, error) {
	coding := strings.ToLower(strings.Join(header.Values("Content-Encoding"), ", "))
	switch {
	case coding == "" || coding == "identity":
		return body, nil
	case coding == gzipCoding && c == CompressionGzip:
		content, err := decompress(body, maxResponseBytes)
		if err != nil {
			return nil, fmt.Errorf("%w: cannot decompress the body: %v", ErrProtocol, err)
		}
		return content, nil
	default:
		return nil, fmt.Errorf("%w: Content-Encoding %q was not requested", ErrProtocol, coding)
	}
}

func compress(content []byte) []byte {
	c := compressors.Get().(*compressor)
	defer compressors.Put(c)
	c.writer.Reset(&c.output)
	// Writes to a bytes.Buffer do not fail.
	_, _ = c.writer.Write(content)
	_ = c.writer.Close()
	// The output is not reused: net/http may still be reading it after a request has failed.
	compressed := c.output.Bytes()
	c.output = bytes.Buffer{}
	return compressed
}

// decompress returns the content of a gzip stream, and allocates no buffer beyond the limit.
func decompress(body []byte, limit int) ([]byte, error) {
	// A stream ends with the size of its last member, which is normally the only one.
	var expected int64
	if len(body) >= 4 {
		expected = int64(littleEndian.Uint32(body[len(body)-4:]))
	}
	if expected > min(int64(limit), int64(len(body))*maxGzipRatio) {
		expected = 0
	}
	content := make([]byte, expected)
	size, err := inflate(body, content, limit)
	if err == nil && size > len(content) {
		// The stream has several members, and the first pass has measured them.
		content = make([]byte, size)
		_, err = inflate(body, content, limit)
	}
	return content, err
}

// inflate fills content from a gzip stream, verifies and discards the rest, and returns the size
// of both.
func inflate(body, content []byte, limit int) (int, error) {
	stream, err := gzip.NewReader(bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	if _, err := io.ReadFull(stream, content); err != nil {
		return 0, err
	}
	rest, err := io.Copy(io.Discard, io.LimitReader(stream, int64(limit-len(content))+1))
	if err != nil {
		return 0, err
	}
	size := len(content) + int(rest)
	if size > limit {
		return 0, fmt.Errorf("more than %d bytes", limit)
	}
	return size, nil
}
