package latitude

import (
	"bytes"
	"context"
	"encoding/json"
)

// PutJSON is like [Client.Put], and encodes the value as JSON.
func (c *Client) PutJSON(ctx context.Context, key string, value any, opts ...Option) (Written, error) {
	return c.write(ctx, opPutJSON(key, value, opts))
}

// PutJSON is like [Tx.Put], and encodes the value as JSON.
func (tx *Tx) PutJSON(keyspace *Client, key string, value any, opts ...Option) {
	tx.Write(keyspace, opPutJSON(key, value, opts))
}

func opPutJSON(key string, value any, opts []Option) Op {
	var encoded bytes.Buffer
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return Op{err: invalid("the value for %q cannot be encoded as JSON: %v", key, err)}
	}
	return OpPut(key, bytes.TrimSpace(encoded.Bytes()), opts...)
}

// GetJSON decodes a register into target. If the key does not exist, target stays unchanged.
func (c *Client) GetJSON(ctx context.Context, key string, target any, opts ...Option) (found bool, err error) {
	entry, err := c.Get(ctx, key, opts...)
	if err != nil {
		return false, err
	}
	return entry.Found, entry.JSON(target)
}

// GetJSON is like [Tx.Get], and decodes the value into target. If the key does not exist, target
// stays unchanged, so declare it inside the transaction's function.
func (tx *Tx) GetJSON(ctx context.Context, keyspace *Client, key string, target any) (found bool, err error) {
	value, err := tx.Get(ctx, keyspace, key)
	if value == nil {
		return false, err
	}
	return true, State{Found: true, Value: value}.decode(key, target)
}

// JSON decodes the register into target. If the key does not exist, target stays unchanged.
func (e Entry) JSON(target any) error { return e.decode(e.Key, target) }

// JSON decodes the register into target. Only [EventPut] changes target.
func (e Event) JSON(target any) error { return e.decode(e.Key, target) }

// OldJSON decodes the register in [Event.Old] into target. If the key did not exist, target stays
// unchanged.
func (e Event) OldJSON(target any) error { return e.Old.decode(e.Key, target) }

func (s State) decode(key string, target any) error {
	if !s.Found {
		return nil
	}
	if s.Value == nil {
		return newError("TYPE_MISMATCH", "%q is not a register, so it has no JSON value", key)
	}
	if err := json.Unmarshal(s.Value, target); err != nil {
		return invalid("the value of %q cannot be decoded as JSON: %v", key, err)
	}
	return nil
}
