"""Makes a node see the memory limit of a container. Nothing enforces that limit."""

import shlex
import subprocess
from functools import cache

LIMIT_MIB = 512
_SCRIPT = f"""
mount -t tmpfs none /sys/fs/cgroup
mkdir /sys/fs/cgroup/memory
echo {LIMIT_MIB << 20} >/sys/fs/cgroup/memory.max
echo {LIMIT_MIB << 20} >/sys/fs/cgroup/memory/memory.limit_in_bytes
exec "$@"
"""


@cache
def command_prefix():
    """Return the words to put before a command, or "" without the right to mount."""
    words = ["unshare", "--mount", "sh", "-ec", _SCRIPT, "sh"]
    done = subprocess.run([*words, "true"], capture_output=True, check=False)
    return "" if done.returncode else shlex.join(words)
