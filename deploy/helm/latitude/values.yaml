# docs/operating/deployment.md explains how to install this chart.

image:
  # Required. No image is published: build one, and push it to your own registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullSecrets: []

# Each region gets a StatefulSet with this number of nodes. Decommission a node before you reduce the number.
regions:
  - { name: eu, nodes: 1 }
  - { name: us, nodes: 1 }
  - { name: ap, nodes: 1 }

# A region's pods run only on machines where this label has the region's name. With "", they run on any machine.
regionLabel: topology.kubernetes.io/region

# The Secrets with the certificates. Each has the keys ca.crt, tls.crt and tls.key. `helm install` prints the commands
# that create them.
certificates:
  # The nodes' certificate, with the common name `node`. The default is RELEASE-node.
  nodeSecret: ""
  # The certificate of the user `root`, for the init Job. The default is RELEASE-root.
  rootSecret: ""

# Each node's volume. Kubernetes does not allow changes to these values after the installation.
storage:
  size: 100Gi
  # The default is the cluster's default class.
  className: ""

# A node takes 3/4 of the memory limit as its budget.
resources:
  requests: { cpu: "2", memory: 4Gi }
  limits: { memory: 4Gi }

# Listen on IPv6 too. A cluster whose primary IP family is IPv6 needs this.
ipv6: false

# More flags for `latitude start`, such as --round-trip-max=250ms.
extraArgs: []

tolerations: []

clusterDomain: cluster.local
