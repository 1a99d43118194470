"""Kill a broker under load at random moments and check its durability guarantees.

    python -m tests.durability --rounds 100 --seed 1

In each round, several publishers and consumers load the broker until it is killed with SIGKILL or,
occasionally, shut down cleanly. Sometimes it is killed again during startup. It then restarts on
the same data directory, and all queues are read to check that:

- every confirmed or committed persistent message that was not acked is present once, intact;
- each publisher's messages are in publishing order;
- no message is present that was never published, is transient, or was already removed;
- messages acked well before the kill are gone, and delivered ones are flagged `redelivered`;
- every durable queue, exchange and binding exists, unless it was deleted;
- startup reports no damage.

A message whose confirm, commit or ack was in flight may or may not be present. Killing a process
loses nothing that the kernel has accepted, so power failures are tested in tests/store instead.
"""
