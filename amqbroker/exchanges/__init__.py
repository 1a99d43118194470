"""Exchange types, which map a message to its destinations.

Each type is a pure binding table in its own module, independent of queues, connections and storage.
The virtual host handles exchange-to-exchange routing, alternate exchanges and CC.
"""
