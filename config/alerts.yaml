# Prometheus' rules for amqbroker: what somebody must look at. In prometheus.yml:
#
#   rule_files: [alerts.yaml]
#   scrape_configs: [{job_name: amqbroker, static_configs: [{targets: ["broker:15692"]}]}]
groups:
  - name: amqbroker
    rules:
      - alert: BrokerDown
        expr: up{job="amqbroker"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its log says why it stopped. In a cluster the other nodes serve its mirrored queues."
      - alert: JournalFailed
        expr: rabbitmq_journal_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its journal, and refuses all publishes"
          description: "Its log names the error. Repair the disk, then restart the node."
      - alert: ZooKeeperUnreachable
        expr: rabbitmq_zookeeper_unreachable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use ZooKeeper"
          description: "No failover is possible and no node can join. Check ZooKeeper's quorum and the network to it."
      - alert: ReplicasMissing
        expr: rabbitmq_queue_copies_behind > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas of the queues that {{ $labels.instance }} leads are missing or not in sync"
          description: "Another failure may stop these queues. `amqbroker ctl cluster_status` shows which node is down."
      - alert: NodeUnreachable
        expr: rabbitmq_unreachable_cluster_peers_count > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} nodes of its cluster"
          description: "Start the nodes, or remove them with `amqbroker ctl forget_cluster_node`."
      - alert: PublishersBlocked
        expr: rabbitmq_alarms_memory_used_watermark == 1 or rabbitmq_alarms_free_disk_space_watermark == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} blocks all publishers"
          description: "Memory or disk are short. Start consumers, purge queues that nobody needs, or make room on the disk."
      - alert: DiskFull
        expr: rabbitmq_disk_space_available_bytes < 5 * rabbitmq_disk_space_available_limit_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on its disk"
          description: "Publishers are blocked when less than disk.free_limit is left."
      - alert: NobodyConsumes
        expr: rabbitmq_queue_messages_without_consumer > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages on {{ $labels.instance }} wait in queues that have no consumer"
          description: "`amqbroker ctl list_queues name messages consumers` shows the queues."
      - alert: MessagesWaitLong
        expr: rabbitmq_queue_oldest_message_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a message on {{ $labels.instance }} has waited for {{ $value | humanizeDuration }}"
          description: "Consumers are too few or too slow, or a queue is forgotten."
      - alert: FewFilesLeft
        expr: rabbitmq_process_open_fds > 0.8 * rabbitmq_process_max_fds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value }} files, and soon refuses connections"
          description: "Each connection is an open file. Raise LimitNOFILE, or find the clients that open too many connections."
