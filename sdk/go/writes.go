package latitude

import "context"

// Put writes a register, or adds a sibling. It takes [TTL], [KeepExpiry] and [Replacing].
func (c *Client) Put(ctx context.Context, key string, value []byte, opts ...Option) (Written, error) {
	return c.write(ctx, OpPut(key, value, opts...))
}

// Delete deletes a key, and succeeds if it does not exist. It takes [Replacing].
func (c *Client) Delete(ctx context.Context, key string, opts ...Option) (Written, error) {
	return c.write(ctx, OpDelete(key, opts...))
}

// PutIfAbsent writes a register that does not exist. It takes [TTL].
func (c *Client) PutIfAbsent(ctx context.Context, key string, value []byte, opts ...Option) (Written, error) {
	return c.write(ctx, swap(IfAbsent(key), present(value), opts, ttlOption))
}

// CompareAndSet writes the register that the condition names, if the condition holds. That is
// [IfValue], [IfVersion] or [IfAbsent]. It takes [TTL] and [KeepExpiry].
func (c *Client) CompareAndSet(ctx context.Context, expected Condition, value []byte, opts ...Option) (Written, error) {
	return c.write(ctx, OpCompareAndSet(expected, value, opts...))
}

// CompareAndDelete is like [Client.CompareAndSet], but deletes the register.
func (c *Client) CompareAndDelete(ctx context.Context, expected Condition, opts ...Option) (Written, error) {
	return c.write(ctx, OpCompareAndDelete(expected, opts...))
}

// Add adds to a counter or to a register. It takes [TTL], [AtLeast] and [AtMost].
//
// A register must be absent or hold a decimal 64-bit integer, and needs level strict or sequential.
// It keeps its expiry, unless the call or the handle has a TTL.
func (c *Client) Add(ctx context.Context, key string, amount int64, opts ...Option) (Written, error) {
	return c.write(ctx, OpAdd(key, amount, opts...))
}

// Reset sets a counter to zero.
func (c *Client) Reset(ctx context.Context, key string, opts ...Option) (Written, error) {
	return c.write(ctx, OpReset(key, opts...))
}

// SetAdd adds an element to a set. It takes [TTL].
func (c *Client) SetAdd(ctx context.Context, key, element string, opts ...Option) (Written, error) {
	return c.write(ctx, OpSetAdd(key, element, opts...))
}

// SetRemove removes an element from a set.
func (c *Client) SetRemove(ctx context.Context, key, element string, opts ...Option) (Written, error) {
	return c.write(ctx, OpSetRemove(key, element, opts...))
}

// MapPut writes a field of a map. It takes [TTL].
func (c *Client) MapPut(ctx context.Context, key, field string, value []byte, opts ...Option) (Written, error) {
	return c.write(ctx, OpMapPut(key, field, value, opts...))
}

// MapRemove removes a field from a map.
func (c *Client) MapRemove(ctx context.Context, key, field string, opts ...Option) (Written, error) {
	return c.write(ctx, OpMapRemove(key, field, opts...))
}

// Enable turns a flag on. It takes [TTL].
func (c *Client) Enable(ctx context.Context, key string, opts ...Option) (Written, error) {
	return c.write(ctx, OpEnable(key, opts...))
}

// Disable turns a flag off.
func (c *Client) Disable(ctx context.Context, key string, opts ...Option) (Written, error) {
	return c.write(ctx, OpDisable(key, opts...))
}

func (c *Client) write(ctx context.Context, op Op) (Written, error) {
	reply, err := c.run(ctx, op)
	if err != nil {
		return Written{}, err
	}
	return writtenOf(reply), nil
}
