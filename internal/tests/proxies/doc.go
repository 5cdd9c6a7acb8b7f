// Package proxies runs the settings that docs/operations.md gives for HAProxy and nginx, with and without TLS, in front of
// three members that fail. Its tests have the build tag "check", and take about two minutes of real time.
//
// They need haproxy, nginx and etcd, but no privileges. ETCD_BINARY chooses another etcd than the one on PATH.
package proxies
