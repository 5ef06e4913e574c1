# shellcheck shell=bash
# shellcheck disable=SC2154 # kubernetes-node sets the variables
# Lays a lab's node out as k3s does, with the lab's own programs. Sourced by `kubernetes-node`.
#
# After k3s' source: cmd/k3s/main.go (the data directory and the PATH), pkg/agent/templates and pkg/agent/containerd (the template),
# pkg/agent/config (the kubelet's kubeconfig).

K3S=/var/lib/rancher/k3s
K3S_PROGRAMS=$K3S/data/lab/bin
K3S_CONTAINERD=$K3S/agent/etc/containerd
K3S_SOCKET=/run/k3s/containerd/containerd.sock
POD_RANGE=10.244.0.0/16

is_k3s() { [ -d "$K3S" ]; }

# The loopback port of the API: a server's own, or that of an agent's load balancer.
k3s_port() { if [ -e "$PKI/ca.key" ]; then echo 6443; else echo 6444; fi; }

# on_loopback KUBECONFIG PORT: prints it with another server.
on_loopback() { sed "s|https://[0-9.]*:6443|https://127.0.0.1:$2|" "$1"; }

k3s_configure() {
  mkdir -p "$K3S_PROGRAMS" "$K3S_CONTAINERD" "$K3S/data/cni" /etc/rancher/k3s
  ln -s "${K3S_PROGRAMS%/bin}" "$K3S/data/current"
  ln -s /usr/lib/cni/* "$K3S/data/cni/"
  ln -s /usr/bin/{containerd,containerd-shim-runc-v2,ctr} "$K3S_PROGRAMS/"
  /usr/bin/busybox --install -s "$K3S_PROGRAMS"
  # The log tells this runc from the host's.
  # shellcheck disable=SC2016 # expanded by the wrapper
  wrapper "$K3S_PROGRAMS/runc" 'echo "$*" >>/var/log/kubernetes/bundled-runc.log; exec /usr/sbin/runc'
  wrapper /usr/local/bin/ctr "CONTAINERD_ADDRESS=$K3S_SOCKET exec /usr/bin/ctr"
  echo "containerRuntimeEndpoint: unix://$K3S_SOCKET" >>/etc/kubernetes/kubelet.yaml
  on_loopback "$PKI/kubelet.conf" "$(k3s_port)" >"$K3S/agent/kubelet.kubeconfig"
  # On an agent this is a copy of the server's, so nothing listens at its address.
  on_loopback "$PKI/admin.conf" 6443 >/etc/rancher/k3s/k3s.yaml
  rm /etc/kubernetes/admin.conf
}

# The API on loopback, and flannel's masquerading of whatever leaves the Pods' range.
k3s_network() {
  sysctl -qw net.ipv4.conf.all.route_localnet=1
  nft -f - <<NFT
table ip k3s {
  chain balancer {
    type nat hook output priority -100
    ip daddr 127.0.0.1 tcp dport $(k3s_port) dnat to $(api_server)
  }
  chain sources {
    type nat hook postrouting priority srcnat
    ip saddr 127.0.0.1 oifname != lo masquerade
    ip saddr $POD_RANGE ip daddr != $POD_RANGE masquerade fully-random
  }
}
NFT
}

# Writes containerd's configuration anew, from the operator's template if there is one. Of Go's template language it knows one call.
k3s_render() {
  local call='{{ template "base" . }}' template base
  template=$(cat "$K3S_CONTAINERD/config-v3.toml.tmpl" 2>/dev/null || echo "$call")
  base="version = 3
state = '${K3S_SOCKET%/*}'
grpc.address = '$K3S_SOCKET'

[plugins.'io.containerd.cri.v1.images'.pinned_images]
sandbox = 'localhost/pause:lab'

[plugins.'io.containerd.cri.v1.runtime']
restrict_oom_score_adj = true
cni.bin_dirs = ['$K3S/data/cni']

[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
runtime_type = 'io.containerd.runc.v2'
options.SystemdCgroup = false"
  echo "${template/"$call"/"$base"}" >"$K3S_CONTAINERD/config.toml"
}

k3s_containerd() {
  k3s_render
  daemon containerd env "PATH=$K3S/data/cni:$K3S_PROGRAMS:$PATH" containerd --config "$K3S_CONTAINERD/config.toml"
}
