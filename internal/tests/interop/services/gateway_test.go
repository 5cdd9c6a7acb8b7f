package services

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// gateway is the URL of an etcd server, and a connection for generated clients: it sends their calls as JSON to
// the server's HTTP gateway.
type gateway string

// request posts a message to the path of a method.
func (g gateway) request(ctx context.Context, method string, in any) (*http.Response, error) {
	body, err := protojson.Marshal(in.(proto.Message))
	if err != nil {
		return nil, err
	}
	// "/v3lockpb.Lock/Unlock" is "/v3/lock/unlock".
	_, name, _ := strings.Cut(strings.ToLower(method), ".")
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, string(g)+"/v3/"+name, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		return nil, errorOf(resp.Body)
	}
	return resp, nil
}

// errorOf returns the gRPC error that the gateway describes in the body of a response.
func errorOf(body io.Reader) error {
	var answer struct {
		Code    codes.Code
		Message string
	}
	if err := json.NewDecoder(body).Decode(&answer); err != nil {
		return err
	}
	return status.Error(answer.Code, answer.Message)
}

// Invoke implements [grpc.ClientConnInterface].
func (g gateway) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	resp, err := g.request(ctx, method, in)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	return protojson.Unmarshal(data, out.(proto.Message))
}

// NewStream implements [grpc.ClientConnInterface] for streams with one request.
func (g gateway) NewStream(
	ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return &stream{ctx: ctx, gateway: g, method: method}, nil
}

// stream is a call with one request and many answers. It sends the request when the first answer is read, and is
// used by one goroutine.
type stream struct {
	gateway gateway
	ctx     context.Context
	method  string
	in      any
	answers *json.Decoder // nil until the request was sent
}

func (s *stream) Header() (metadata.MD, error) { return nil, nil }
func (s *stream) Trailer() metadata.MD         { return nil }
func (s *stream) CloseSend() error             { return nil }
func (s *stream) Context() context.Context     { return s.ctx }

func (s *stream) SendMsg(in any) error {
	s.in = in
	return nil
}

func (s *stream) RecvMsg(out any) error {
	if s.answers == nil {
		resp, err := s.gateway.request(s.ctx, s.method, s.in)
		if err != nil {
			return err
		}
		context.AfterFunc(s.ctx, func() { resp.Body.Close() })
		s.answers = json.NewDecoder(resp.Body)
	}
	var answer struct {
		Result json.RawMessage
		Error  json.RawMessage
	}
	if err := s.answers.Decode(&answer); err != nil {
		return errors.Join(err, s.ctx.Err())
	}
	if answer.Result == nil {
		return fmt.Errorf("the stream ended: %s", answer.Error)
	}
	return protojson.Unmarshal(answer.Result, out.(proto.Message))
}
