"""The commands that return plans (management/plans/), and `apply_definitions`.

rehearsal.py runs the ordinary handlers on a draft, planner.py makes plans from that, counting.py
asks the leaders for the messages at stake, and apply.py deploys a file. All of them run on the node
that received the request, which has every definition. The leaders answer in stakes.py. No other
node is sent a change that is only planned, so none can mistake it for a real one.
"""
