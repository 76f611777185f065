# The configuration of one machine of a production cluster. Change the lines that are marked.
# `basalt config default` describes every setting.
cluster:
  name: production
  init_replication_factor: 3
instance:
  advertise: db1.example.com:3301  # Change: this machine's name.
  failure_domain: {dc: east}  # Change: this machine's location.
  # Change: other machines of the cluster. Omit it only for the first start of the first machine.
  peer: [db2.example.com:3301, db3.example.com:3301]
  memory: 8G  # Change: the limit for each instance.

  listen: 0.0.0.0:3301
  pg_listen: 0.0.0.0:4327
  http_listen: 0.0.0.0:5327
  drain_timeout: 30  # If you raise it, also raise TimeoutStopSec in basalt.service.
  data_dir: /var/lib/basalt
  cluster_secret_file: /etc/basalt/cluster.secret
  tls_cert: /etc/basalt/server.pem
  tls_key: /etc/basalt/server.key
  tls_ca: /etc/basalt/ca.pem
  tls_required: all
  http_auth: password
  audit: /var/log/basalt/audit.log
