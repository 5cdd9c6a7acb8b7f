package rawclient

// Unseen reports whether no wrapper or interceptor of the program sees the contexts of the client's requests.
func (c *Client) Unseen() bool {
	return !c.Intercepted() && !c.KVReplaced() && !c.borrowsKV && !c.WatcherReplaced()
}

// checkAPIs sets c.borrowsKV and c.plainWatcher.
func (c *Client) checkAPIs() {
	c.borrowsKV = c.direct != nil && kvConn.of(plainKVClient.of(c.direct.remote)) != c.client.ActiveConnection()
	if _, plain := c.WatchPrefix(); plain {
		c.plainWatcher = c.client.Watcher
	}
}

// WatcherReplaced reports whether the program has replaced or wrapped client.Watcher, other than with namespaces. It is usually
// much quicker than [Client.WatchPrefix].
func (c *Client) WatcherReplaced() bool {
	if watcher := c.client.Watcher; watcher != nil && watcher == c.plainWatcher {
		return false
	}
	_, plain := c.WatchPrefix()
	return !plain
}
