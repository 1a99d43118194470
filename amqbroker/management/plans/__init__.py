"""Plans: what a change of definitions would do.

A plan implements no command a second time. The real commands run on a *draft* (draft.py), which is
a scratch broker with copies of the definitions that they name. plan.py compares the draft with the
broker. planned_graph.py lays the draft over the broker's routes, and cuts.py names the cut ones.

Each queue's leader counts the messages at stake (losses.py) and describes its dead letters
(letters.py), which fates.py then follows along the planned routes.

deployment.py finds the commands that make the broker match a file, and pruning.py those that remove
the rest. commands/planning/ runs them all.
"""
