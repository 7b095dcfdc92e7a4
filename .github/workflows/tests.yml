name: Tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  quick:
    name: Quick suite, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compatibility tests read the released commits
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Install the system packages
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends bubblewrap gita python3-pkg-resources nix-bin redis-tools socat tmux
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0  # for the tests of --sandbox
      - run: ./corral test
        env:
          CORRAL_PYTHON: python${{ matrix.python }}

  nixos:
    name: Boot NixOS and kill every service
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: cachix/install-nix-action@v31
        with:
          enable_kvm: true
      - run: nix build -L .#checks.x86_64-linux.vm-chain_kills
