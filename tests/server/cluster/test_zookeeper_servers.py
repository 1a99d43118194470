"""Which ZooKeeper server runs on this machine."""

import subprocess
import sys

import pytest

from amqbroker.server.cluster.zookeeper_servers import Server
from tests.support.polling import WAIT_S

# The second IPv4 address is a secondary one, as keepalived adds them.
OWN = ["192.0.2.1", "192.0.2.2", "2001:db8::1", "2001:db8:0::2", "127.0.1.1", "::1"]
# The last of these has no route.
FOREIGN = ["192.0.2.9", "2001:db8::9", "198.51.100.1"]
NETWORK = """
ip link set lo up && ip link add near type veth peer name far && ip link set near up &&
ip link set far up && ip addr add 192.0.2.1/24 dev near && ip addr add 192.0.2.2/24 dev near &&
ip addr add 2001:db8::1/64 dev near nodad && ip addr add 2001:db8::2/64 dev near nodad &&
echo {0} >/proc/sys/net/ipv4/ip_nonlocal_bind && echo {0} >/proc/sys/net/ipv6/ip_nonlocal_bind &&
exec "$@"
"""
PROGRAM = """
import sys
from amqbroker.server.cluster.zookeeper_servers import Server
print(*(each for each in sys.argv[1:] if Server("", each, 2181).is_local()))
"""


def test_the_loopback_address_is_local():
    assert Server("near", "127.0.0.1", 2181).is_local()


@pytest.mark.long
@pytest.mark.parametrize("nonlocal_bind", [0, 1])
def test_only_the_addresses_of_this_machine_are_local(nonlocal_bind):
    """The addresses and settings exist only in a private network namespace."""
    isolated = ["sh", "-c", 'unshare --net sh -c "$0" sh "$@"', NETWORK.format(nonlocal_bind)]
    if subprocess.run([*isolated, "true"], capture_output=True, timeout=WAIT_S).returncode:
        pytest.skip("creating a network namespace needs root")
    command = [*isolated, sys.executable, "-c", PROGRAM, *OWN, *FOREIGN]
    assert subprocess.check_output(command, text=True, timeout=WAIT_S).split() == OWN
