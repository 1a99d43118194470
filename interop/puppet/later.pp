# Another password, other tags and another priority; some things go.
rabbitmq_user { 'ann': password => 'another', admin => true, tags => ['management'] }
rabbitmq_policy { 'short@shop':
  pattern    => '^q\.',
  applyto    => 'queues',
  priority   => 4,
  definition => { 'max-length' => '1000' },
}
rabbitmq_user_permissions { 'bob@shop': ensure => absent }
rabbitmq_user { 'eve': ensure => absent }
rabbitmq_plugin { 'rabbitmq_consistent_hash_exchange': ensure => absent }

Rabbitmq_exchange { user => 'ann', password => 'another' }
Rabbitmq_queue { user => 'ann', password => 'another' }
Rabbitmq_binding { user => 'ann', password => 'another' }
rabbitmq_exchange { 'old@shop': ensure => absent }
rabbitmq_queue { 'q.old@shop': ensure => absent }
rabbitmq_binding { 'orders@q.orders@shop':
  ensure           => absent,
  destination_type => 'queue',
  routing_key      => 'orders',
}
