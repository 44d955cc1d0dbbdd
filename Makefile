# make run       builds and starts a development node: make run ARGS="--http-port 9071"
# make release   builds optimized binaries into target/release
# make dist      builds a tarball and a Debian package into target/dist
# make test      runs the fast tier, as CI does; one area: make test AREA=core/replication
# make test-all  runs the fast tier and the long suites
# make lint      checks formatting and lints
# make console   rebuilds the web console into server/console/dist; needs Node.js
# make openapi   checks a node against its own /openapi.json, with schemathesis
# make fuzz      looks for bytes that break a parser, FUZZ_SECONDS (60) for each
#
# Each target first installs what the build needs (.ci/need). The variables at the top of .ci/test
# and .ci/test-all can be set on the command line: make test CLUSTER_SEEDS=1000

.PHONY: help run release dist test test-all lint console openapi fuzz
.DEFAULT_GOAL := help

help:
	@sed -n 's/^# \{0,1\}//p;/^$$/q' Makefile

# The whole workspace is built, so that what `make test` compiled is used again.
run:
	@.ci/need
	@.ci/cargo build --workspace
	@exec target/debug/sprawl $(ARGS)

release:
	@.ci/need
	@cargo build --release --workspace

dist:
	@.ci/need help2man
	@deploy/package/dist

test:
ifdef AREA
	@.ci/need cargo-nextest
	@.ci/area '$(AREA)'
else
	@.ci/need cargo-nextest curl python-schemathesis nodejs chromium kafka-clients
	@.ci/test
endif

test-all: test
	@.ci/test-all

lint:
	@.ci/need shellcheck python-ruff nodejs
	@.ci/lint

console:
	@.ci/need nodejs
	@.ci/console build

openapi:
	@.ci/need curl python-schemathesis
	@.ci/openapi

fuzz:
	@.ci/need
	@.ci/fuzz
