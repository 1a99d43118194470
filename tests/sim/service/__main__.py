"""Prints the faults and the nodes' logs of one run: python -m tests.sim.service KIND SEED"""

import sys

from tests.sim.answers import answered
from tests.sim.service.runs import KINDS, Run

kind, seed = sys.argv[1], int(sys.argv[2])
with answered():
    run = Run(seed, **KINDS[kind].keywords)
    try:
        run.play()
    finally:
        print("\n".join(run.cluster.timeline))
