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
          description: "Check its log for the error. Repair the disk, then restart a single broker. A cluster node reopens its data directory by itself."
      # The counters of disk damage may be above 0 from the start, which increase() would miss.
      - alert: DiskDamaged
        expr: rabbitmq_disk_damage_found_total > 0 unless rabbitmq_disk_damage_found_total == rabbitmq_disk_damage_found_total offset 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had {{ $value }} damaged files or failed writes"
          description: "The node repairs what it can, and its log names the files. Check the disk, and replace it if the damage recurs."
      - alert: RepairStalled
        expr: rabbitmq_disk_replicas_awaiting_repair + rabbitmq_disk_files_awaiting_repair > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} damaged replicas or files on {{ $labels.instance }} have not been repaired"
          description: "A replica needs an intact replica on a running node, and a file needs free disk space."
      - alert: QueueDamaged
        expr: rabbitmq_disk_unrepairable_segments > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} damaged segments on {{ $labels.instance }} have no other replica"
          description: "The log and the web UI name the queues. Their unreadable messages are lost unless a backup has them."
      - alert: MessagesLost
        expr: >-
          (rabbitmq_disk_messages_lost_total > 0 unless rabbitmq_disk_messages_lost_total == rabbitmq_disk_messages_lost_total offset 1d)
          or (rabbitmq_disk_journal_records_lost == 1 and rabbitmq_erlang_uptime_seconds < 86400)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost data to disk damage"
          description: "No other replica could supply the data. The log names the files, which are kept with the suffix .damaged."
      - alert: MessagesUnroutable
        expr: increase(rabbitmq_ledger_messages_total{reason="unroutable"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping messages that no binding matches"
          description: "`amqbroker ctl list_unroutable` shows the exchanges. Bind a queue, or set an alternate exchange."
      - alert: DeadLettersDropped
        expr: >-
          increase(rabbitmq_ledger_messages_total{reason="no_dead_letter_target"}[15m]) > 0
          or increase(rabbitmq_ledger_messages_total{reason="cycle"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping dead letters ({{ $labels.reason }})"
          description: "The log and the web UI name the queues. Correct their dead-letter routes."
      - alert: DeadLettersWaiting
        expr: rabbitmq_queue_messages_dead_lettering > 0 and rabbitmq_queue_oldest_dead_lettering_message_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} dead letters on {{ $labels.instance }} are waiting for a route or for room"
          description: "`amqbroker ctl list_queues name messages_dead_lettering` shows the queues. Correct the route, or consume from the target."
      - alert: DataSetAside
        expr: rabbitmq_disk_set_aside_directories > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has set aside confirmed data that its cluster lacks"
          description: "`amqbroker status` shows the directory. Recover the messages that you need, then remove it."
      - alert: VerificationBehind
        expr: rabbitmq_disk_verification_age_seconds > 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not verified all its files for {{ $value | humanizeDuration }}"
          description: "Damage may stay unnoticed. Raise store.verify_bytes_per_second."
      - alert: PlaintextNode
        expr: max by (job) (rabbitmq_plaintext_nodes) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes store plaintext, although they have an empty key source or encrypted peers"
          description: "The log and the web UI name the nodes. Give each a key, and run `amqbroker journal convert --in-place`."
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
      - alert: DiskSlow
        expr: rabbitmq_disk_slow == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Journal writes on {{ $labels.instance }} take more than a second"
          description: "Its mirrors are out of sync, and the queues that it leads are slow. Drain the node and check its disk."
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
