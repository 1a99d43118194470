"""A random operator, who runs every command on a broker with messages at stake.

After each command, `laws.py` checks that it did what it says, or refused:

1. What a command removes, it returns whole. Looking changes nothing.
2. What was read can be written back. Unchanged, it changes nothing; edited, the edit takes effect.
3. A command for one virtual host reads and changes nothing outside it.
4. A refused command changes nothing, no input causes an internal error, and success means that the
   result exists.
5. Only a command that removes something, or applies a limit, destroys messages.
6. On a quiet broker, a plan equals its effect (`plans.py`), also once the workers have closed, the
   timers have run and the broker has restarted (`aftermath.py`).

`operations.py` takes the commands from the registry, the routes and the command-line tools. Each
needs an entry in `rules.py`, and each of its parameters one in `values.py`.
"""
