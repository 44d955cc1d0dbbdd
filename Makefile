# make run           builds and starts a development node: make run ARGS="--http-port 9071"
# make test          runs the quick Rust tests and the simulator; one crate: make test AREA=core/replication
# make test-interop  runs the tests that need outside programs; one suite: make test-interop SUITE=kafka
# make test-all      runs everything else, in parts: make test-all PART=list, or PART="kafka mqtt"
# make sim-coverage  reports the lines that simulation runs, by module
# make lint          checks formatting, lints and the dependency policy
# make build         builds sprawl and sprawlctl into target/debug
# make fast          builds them optimized, for this machine, into target/fast
# make release       builds them for production, with LTO, into target/release
# make dist          builds a tarball and a Debian package into target/dist
# make console       rebuilds the web console into server/console/dist
# make docs          regenerates the reference pages of the manual from the code
# make site          builds the manual as a site with search, into target/site
# make openapi       checks a node against its own /openapi.json, at full size
# make fuzz          looks for bytes that break a parser, FUZZ_SECONDS (60) for each
# make soak          runs real nodes under faults for an hour: make soak ARGS="--seconds 60"
#
# The build needs Rust, a C++20 compiler and libclang; .ci/need installs the last two where it may.
# Other tools go into ~/.cache/sprawl. The variables at the top of .ci/scenarios, .ci/interop and
# .ci/test-all can be set on the command line: make test CLUSTER_SEEDS=1000

.PHONY: help build fast run release dist test test-interop test-all sim-coverage lint console docs site openapi fuzz soak
.DEFAULT_GOAL := help

help:
	@sed -n 's/^# \{0,1\}//p;/^$$/q' Makefile

# With --workspace, dependencies get the features that they have in `make test`, which reuses them.
build:
	@.ci/need
	@.ci/cargo build --workspace --bin sprawl --bin sprawlctl

fast:
	@.ci/need
	@.ci/cargo build --profile fast --workspace --bin sprawl --bin sprawlctl

run: build
	@exec target/debug/sprawl $(ARGS)

release:
	@.ci/need
	@cargo build --release --package sprawl-server

dist:
	@.ci/need help2man
	@deploy/package/dist

test:
	@.ci/need
	@.ci/test '$(AREA)'

test-interop:
	@.ci/interop $(SUITE)

test-all:
	@.ci/need
	@.ci/test-all $(PART)

sim-coverage:
	@.ci/sim-coverage

lint:
	@.ci/need
	@.ci/lint

console:
	@.ci/console build

docs: $(if $(SPRAWL_BINARIES),,build)
	@.ci/docs generate

site:
	@.ci/docs site

openapi:
	@SPRAWL_LONG=1 .ci/interop openapi

fuzz:
	@.ci/need
	@.ci/fuzz

soak: $(if $(SPRAWL_BINARIES),,fast)
	@SPRAWL_BINARIES="$${SPRAWL_BINARIES:-target/fast}" .ci/soak $(ARGS)
