# The library depends on private details of etcd's client and of gRPC, so `make newest` is its early warning.
name: weekly

on:
  schedule:
    - cron: "23 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: stable # the newest dependencies may need the newest Go
      - run: make newest

  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - run: make vulnerabilities

  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      # Unlike the next step, this one fails if the overlay of Go's runtime doesn't fit.
      - run: make virtual HOURS=1 WORLD=cluster
      - run: make virtual HOURS=100
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: evidence
          path: .build/virtual
          include-hidden-files: true
