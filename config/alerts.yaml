# Prometheus alerting rules for amqbroker. In prometheus.yml:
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
          summary: "{{ $labels.instance }} is down"
          description: "Check its log. In a cluster, its replicated queues fail over to other nodes."
      - alert: JournalFailed
        expr: rabbitmq_journal_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its journal and is rejecting all publishes"
          description: "Check its log for the error. Repair the disk, then restart the node."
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
          summary: "{{ $value }} replicas of queues led by {{ $labels.instance }} are missing or out of sync"
          description: "Another failure could make these queues unavailable. `amqbroker ctl cluster_status` shows which node is down."
      - alert: NodeUnreachable
        expr: rabbitmq_unreachable_cluster_peers_count > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} cluster nodes"
          description: "Start the nodes, or remove them with `amqbroker ctl forget_cluster_node`."
      - alert: PublishersBlocked
        expr: rabbitmq_alarms_memory_used_watermark == 1 or rabbitmq_alarms_free_disk_space_watermark == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is blocking all publishers"
          description: "Memory or disk space is low. Start consumers, purge unneeded queues, or free disk space."
      - alert: DiskFull
        expr: rabbitmq_disk_space_available_bytes < 5 * rabbitmq_disk_space_available_limit_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space"
          description: "Publishers are blocked when free space falls below disk.free_limit."
      - alert: NobodyConsumes
        expr: rabbitmq_queue_messages_without_consumer > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages on {{ $labels.instance }} are in queues without consumers"
          description: "`amqbroker ctl list_queues name messages consumers` shows the queues."
      - alert: MessagesWaitLong
        expr: rabbitmq_queue_oldest_message_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a message on {{ $labels.instance }} has waited for {{ $value | humanizeDuration }}"
          description: "Consumers are not keeping up, or the queue is abandoned."
      - alert: StreamConsumerOvertaken
        expr: increase(rabbitmq_stream_messages_overtaken_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a stream consumer on {{ $labels.instance }} has missed messages that retention removed"
          description: "The log names the stream and the consumer. Raise the stream's limits, or speed up the consumer."
      - alert: LinkFailed
        expr: rabbitmq_shovel_dynamic{status="terminated"} > 0 or rabbitmq_federation_links{status="error"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} shovels or federation links on {{ $labels.instance }} have failed"
          description: "`amqbroker ctl shovel_status` and `amqbroker ctl federation_status` show the reason."
      - alert: LinkBlocked
        expr: rabbitmq_shovel_dynamic{status="blocked"} > 0 or rabbitmq_federation_links{status="blocked"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shovels or federation links on {{ $labels.instance }} cannot deliver"
          description: "The destination is full or has an alarm. Messages accumulate at the source."
      - alert: FewFilesLeft
        expr: rabbitmq_process_open_fds > 0.8 * rabbitmq_process_max_fds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open files and will soon refuse connections"
          description: "Each connection uses a file descriptor. Raise LimitNOFILE, or find the clients that open too many connections."
