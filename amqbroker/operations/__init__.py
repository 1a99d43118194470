"""Programs that operators run around a broker. Only cli/ may import them.

migration/ moves a virtual host from RabbitMQ and back, translation/ converts RabbitMQ's
configuration, setup/ generates and installs a cluster, and image/ starts a container.
They use cli/ for their output and for the control socket.
"""
