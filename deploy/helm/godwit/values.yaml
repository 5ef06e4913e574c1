# The cluster's name in the mesh. Required, and different for each cluster.
clusterName: ""

# The existing namespaces in which MobilePods may run. Sites can create Pods and read Secrets in these only.
namespaces: [default]

# The TCP port at which the API server reaches a site for `kubectl logs` and `kubectl exec`. 0 turns both off.
kubeletPort: 10270

# Whether a Pod may run and move although a NetworkPolicy selects it that the sites cannot enforce.
acceptUnenforcedNetworkPolicies: false

# The keys of taints that keep no Pod from a site, as on nodes that are reserved for Godwit.
ignoredTaints: []
