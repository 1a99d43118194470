"""Simulated packet loss: one direction of a link stalls, then delivers everything at once.

Other links keep working, so newer information can overtake older through a third node.
"""

from tests.sim.parts import Part


class SlowLinks(Part):
    """Links that stand still for up to a second, and do not break."""

    def faults(self):
        return {self.stall_link: 30}

    def stall_link(self, cluster, node):
        cluster.stall_link()
