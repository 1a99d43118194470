# Everything that one does here. `make` alone lists it; needs Python 3.11 and, to compile, a C compiler.
# ARGS goes to the tool: make test ARGS="tests/wire -k parser", make run ARGS="--bind 0.0.0.0:5672".

.DEFAULT_GOAL := help
.PHONY: help run cluster demo test check compile wheels interop failures management ansible puppet beside fuzz crash bench clean

# Many a container sets it. Tests and benchmarks start many a Python, and each would compile its modules anew.
unexport PYTHONDONTWRITEBYTECODE

PYTHON ?= $(shell for p in python3 python3.14 python3.13 python3.12 python3.11; do \
	$$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$p && break; done)
# What `make wheels` builds for: what is on the PATH, and pyenv's.
PYTHONS ?= $(PYTHON) python3.11 python3.12 python3.13 python3.14 $(wildcard $(HOME)/.pyenv/versions/*/bin/python)
ARGS ?=

# Development is done in .venv, where the package is installed in place; what users get is
# installed in .venv-run, and the examples run in .venv-demo.
DEV := .venv
RUN := .venv-run
DEMO := .venv-demo
# The RabbitMQ that the broker is compared with, and its Erlang.
REFERENCE := .rabbitmq
PIP := python -m pip --disable-pip-version-check -q -q
# Pika 1.5 says so of what the examples use, which every pika up to now has.
QUIET := -W 'ignore:BlockingConnection is deprecated:DeprecationWarning'
BENCHMARKS := $(patsubst benchmarks/%.py,%,$(wildcard benchmarks/[a-z]*.py))
SOURCES := setup.py pyproject.toml $(shell find amqbroker -name '*.py')

# Why the modules in a wheel are interpreted.
READ_REASON := 'import sys, zipfile; \
	print(zipfile.ZipFile(sys.argv[1]).read("amqbroker/interpreted.txt").decode().strip())'

# An environment without pip was interrupted while it was made, or the system had no ensurepip.
environment = $(1)/bin/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear $(1)
# The work queue comes first: it is what most people need.
EXAMPLES := work_queue publish_subscribe celery_task administration

help:
	@echo 'make run      install the broker (compiled, if there is a C compiler) and start it on 127.0.0.1:5672'
	@echo 'make cluster  start ZooKeeper and three nodes that are one broker, on loopback'
	@echo 'make demo     run the examples: a work queue, publish and subscribe, a Celery task, administration'
	@echo 'make test     run the tests, several at once'
	@echo 'make check    formatting, lint, types, and the rules of the house'
	@echo 'make compile  compile the package in place; make clean goes back to interpreted'
	@echo 'make wheels   build wheels in dist/ for every Python on this machine that the broker runs on'
	@echo 'make interop  clients in seven languages against the broker; skips what is not installed'
	@echo 'make failures break a cluster of real processes again and again, with real clients; as root'
	@echo 'make beside   RabbitMQ and the broker side by side: where do clients see a difference?'
	@echo "make management  rabbitmqadmin, Flower and a web browser against the broker, and its HTTP API beside RabbitMQ's"
	@echo "make ansible  Ansible's modules for RabbitMQ against the broker"
	@echo "make puppet   Puppet's module for RabbitMQ against the broker"
	@echo 'make fuzz     damaged and random bytes against the broker'
	@echo 'make crash    kill a loaded broker again and again; nothing that it confirmed may be lost'
	@echo 'make bench    measure; one benchmark: make bench ARGS="end_to_end --workloads W1"'
	@echo 'make clean    remove what the others made'

# Nobody waits for the C compiler: the first broker is interpreted, and a compiled one is built meanwhile for
# the next start. The build is a process group, which ends with the broker. The shell waits for the broker in
# the background, so that it can pass SIGTERM on; Ctrl-C reaches the broker by itself.
run: | python
	@if $(MAKE) -sq $(RUN)/.built; then $(MAKE) -s $(RUN)/.ready; else $(MAKE) -s $(RUN)/.started; fi
	@$(RUN)/bin/amqbroker --version
	@exec 3<&0; builder=; trap : INT; \
	if [ -z "$$AMQBROKER_PURE" ] && ! $(MAKE) -sq $(RUN)/.built; then \
		$(RUN)/bin/python -c 'import os, sys; os.setpgid(0, 0); os.nice(5); os.execvp(sys.argv[1], sys.argv[1:])' \
			$(MAKE) -s $(RUN)/.built & builder=$$!; \
	fi; \
	$(RUN)/bin/amqbroker $(ARGS) <&3 & broker=$$!; trap 'kill $$broker' TERM; \
	while kill -0 $$broker 2>/dev/null; do code=0; wait $$broker || code=$$?; done; \
	[ -z "$$builder" ] || kill -- -$$builder 2>/dev/null || true; \
	exit $$code

cluster: $(DEV)/.ready
	@$(DEV)/bin/python -m tests.cluster

demo: $(DEMO)/.ready
	@set -e; for each in $(EXAMPLES); do echo "--- examples/$$each.py"; \
		PYTHONPATH=$(CURDIR) $(DEMO)/bin/python $(QUIET) examples/$$each.py; done

test: $(DEV)/.collected
	$(DEV)/bin/python -m pytest -n auto --dist worksteal $(ARGS)

check: $(DEV)/.ready
	$(DEV)/bin/ruff format --check .
	$(DEV)/bin/ruff check --output-format=concise .
	$(DEV)/bin/mypy
	$(DEV)/bin/mypy --platform darwin --cache-dir .mypy_cache/darwin
	$(DEV)/bin/python -m pytest -q tests/test_architecture.py tests/test_docstrings.py tests/test_documents.py

compile: $(DEV)/.ready
	AMQBROKER_REQUIRE_COMPILED=1 $(DEV)/bin/python setup.py -q build_ext --inplace
	cd / && $(CURDIR)/$(DEV)/bin/amqbroker --version

# Wheels hold compiled modules, so each is for one version of Python. They need a C compiler.
wheels: $(DEV)/.ready
	rm -rf build/lib* dist
	@for each in $(PYTHONS); do \
		version=$$($$each -c 'import sys; sys.exit(sys.version_info < (3, 11) or print("%d%d" % sys.version_info[:2]))' \
			2>/dev/null) || continue; \
		! ls dist/*-cp$$version-*.whl >/dev/null 2>&1 || continue; \
		echo "for Python $$version, with $$each:"; \
		AMQBROKER_REQUIRE_COMPILED=1 $(DEV)/bin/$(PIP) --python $$each wheel --no-deps -w dist . || exit 1; \
	done
	@ls dist

interop: $(DEV)/.ready
	$(DEV)/bin/$(PIP) install -r interop/requirements.txt
	$(DEV)/bin/python -m interop $(ARGS)

failures: $(DEV)/.ready
	$(DEV)/bin/$(PIP) install -r interop/requirements.txt
	$(DEV)/bin/python $(QUIET) -m interop.failures $(ARGS)

beside: $(DEV)/.ready $(REFERENCE)/.ready
	$(DEV)/bin/$(PIP) install -r interop/requirements.txt
	$(DEV)/bin/python -m interop.beside $(ARGS)
	$(DEV)/bin/python $(QUIET) -m interop.definitions

management: $(DEV)/.ready
	$(DEV)/bin/$(PIP) install -r interop/requirements.txt
	$(DEV)/bin/python $(QUIET) -m interop.management $(ARGS)

ansible: $(DEV)/.ready
	$(DEV)/bin/$(PIP) install -r interop/rabbitmqctl/requirements.txt
	$(DEV)/bin/python -m interop.rabbitmqctl

puppet: $(DEV)/.ready
	$(DEV)/bin/python -m interop.rabbitmqctl.puppet $(ARGS)

fuzz: $(DEV)/.ready
	$(DEV)/bin/python -m fuzz $(ARGS)

crash: $(DEV)/.ready
	$(DEV)/bin/python -m tests.durability $(ARGS)

bench: $(DEV)/.ready
	@set -e -- $(ARGS); export PYTHONPATH=.; if [ $$# = 0 ]; then \
		for each in benchmarks/[a-z]*.py; do echo "$$each"; $(DEV)/bin/python $$each; done; \
	elif [ -f "benchmarks/$$1.py" ]; then \
		name=$$1; shift; $(DEV)/bin/python "benchmarks/$$name.py" "$$@"; \
	else \
		echo "ARGS begins with the name of a benchmark, not with $$1:" $(BENCHMARKS) >&2; exit 2; \
	fi

clean:
	rm -rf build dist *.egg-info *__mypyc*.so $(DEV) $(RUN) $(DEMO) $(REFERENCE)
	find amqbroker -name '*.so' -delete

$(DEV)/.ready: pyproject.toml setup.py | python
	$(call environment,$(DEV))
	AMQBROKER_PURE=1 $(DEV)/bin/$(PIP) install --config-settings editable_mode=compat -e '.[dev,fast]'
	touch $@

# Else each of the processes that test would compile all tests, the first time.
$(DEV)/.collected: $(DEV)/.ready
	@for each in 'tests/[!s]*' 'tests/s*'; do \
		$(DEV)/bin/python -m pytest --collect-only -q -p no:cacheprovider $$each >/dev/null 2>&1 & done; wait
	@touch $@

$(DEMO)/.ready: examples/requirements.txt pyproject.toml | python
	@$(call environment,$(DEMO))
	AMQBROKER_PURE=1 $(DEMO)/bin/$(PIP) install --config-settings editable_mode=compat -r examples/requirements.txt -e '.[fast]'
	touch $@

$(REFERENCE)/.ready:
	@if command -v micromamba >/dev/null; then \
		micromamba create -y -q -p $(CURDIR)/$(REFERENCE) -c conda-forge rabbitmq-server=3.13.7 && touch $@; \
	else \
		echo "micromamba is not installed, so this is the system's RabbitMQ instead of 3.13.7"; \
	fi

# Without `python`, which is never up to date: `run` asks whether all is built.
$(RUN)/.started: $(SOURCES)
	@echo "$$(date +%T) Installing the broker and its packages in $(RUN)"
	@$(call environment,$(RUN))
	@$(RUN)/bin/$(PIP) install 'setuptools>=77'
	@AMQBROKER_PURE=$${AMQBROKER_PURE:-first} PIP_NO_COMPILE=1 $(RUN)/bin/$(PIP) install --no-build-isolation '.[fast]'
	@touch $@
	@echo "$$(date +%T) Installed: $(CURDIR)/$(RUN)/bin/amqbroker"

# build/lib would bring back modules that are gone. Without a C compiler the wheel is interpreted, and the next
# `make run` tries again.
$(RUN)/.built: $(SOURCES) | $(RUN)/.started
	@echo "$$(date +%T) Compiling the broker for the next start, which takes one to three minutes"
	@rm -rf build/lib* $(RUN)/wheel
	@$(RUN)/bin/$(PIP) wheel --no-deps -w $(RUN)/wheel .
	@if ls $(RUN)/wheel/*-none-any.whl >/dev/null 2>&1; then \
		echo "$$(date +%T) Not compiled: $$($(RUN)/bin/python -c $(READ_REASON) $(RUN)/wheel/*.whl)"; \
	else \
		touch $@; echo "$$(date +%T) Compiled. The next \`make run\` starts the compiled broker."; \
	fi

$(RUN)/.ready: $(RUN)/.built
	@PIP_NO_COMPILE=1 $(RUN)/bin/$(PIP) install --force-reinstall --no-deps $(RUN)/wheel/*.whl
	@touch $@
	@echo "$$(date +%T) Installed: $(CURDIR)/$(RUN)/bin/amqbroker"

.PHONY: python
python:
	@test -n '$(PYTHON)' || { echo 'Python 3.11 or newer is needed. On Debian and Ubuntu: apt install python3-dev python3-venv'; \
		echo 'If it is somewhere else: make PYTHON=/path/to/python3'; exit 1; }
