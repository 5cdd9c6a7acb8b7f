# `make lint` applies this to every module, with tests and build tags.
version: "2"

run:
  allow-parallel-runners: true

formatters:
  enable: [gofumpt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

linters:
  default: none
  enable: [depguard, forbidigo, godox, govet, revive, staticcheck, unused]
  settings:
    depguard:
      rules:
        library: # imports only etcd's client and what that brings
          list-mode: strict
          files:
            - "!$test"
            - "!${config-path}/{adapters,cmd,concurrencytest,examples}/**"
            - "!${config-path}/internal/{etcdtest,tests,tools}/**"
          allow:
            - $gostd
            - example.com/etcd/concurrency/internal/
            - go.etcd.io/etcd/api/v3/
            - go.etcd.io/etcd/client/v3$
            - go.etcd.io/etcd/client/v3/namespace$
            - go.uber.org/zap$
            - google.golang.org/grpc
        balancer: # is experimental in gRPC, so only programs that import failover may depend on it
          files:
            - "!$test"
            - "!${config-path}/{cmd,examples,failover}/**"
            - "!${config-path}/internal/{etcdtest,member,tests,tools}/**"
          deny:
            - pkg: example.com/etcd/concurrency/failover
            - pkg: example.com/etcd/concurrency/internal/member
            - pkg: google.golang.org/grpc/balancer
    forbidigo:
      forbid:
        - pattern: \.Skip(f|Now)?$
          msg: only testsize.Large and clientkind.NeedsSharing skip; a test that needs more than Go gets the build tag "check"
    godox:
      keywords: [TODO, FIXME, XXX]
    staticcheck:
      checks: [all, -QF*] # QF are refactorings for editors
    revive:
      rules:
        - name: blank-imports
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
        - name: var-naming
