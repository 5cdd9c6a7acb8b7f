module example.com/etcd/concurrency/internal/tools/publish

go 1.26.0

require golang.org/x/mod v0.42.0
