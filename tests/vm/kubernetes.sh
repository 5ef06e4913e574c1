# shellcheck shell=bash disable=SC2154 # tests/vm.sh and image.sh set cache, logs and image
# shellcheck disable=SC2016 # commands in single quotes are expanded in a guest
# Moves a Pod between two clusters whose nodes are the guests, with cgroup v2 and systemd's cgroup driver. The control planes run on the
# host, in the guests' network namespace, because they would take most of an emulated processor.

# kubectl_in N ARGUMENT...: in the cluster of guest N.
kubectl_in() { on_bridge "$programs/kubectl" --kubeconfig "$cache/run/c$1/admin.conf" --cache-dir "$cache/run/c$1/cache" "${@:2}"; }

install_kubernetes() {
  programs=${GODWIT_LAB_KUBERNETES:-$cache/kubernetes/bin}
  [[ ! -x $programs/kubelet || ! -x $programs/etcd ]] || return 0
  [[ -z ${GODWIT_LAB_KUBERNETES:-} ]] || die "$programs lacks kubelet or etcd"
  micromamba create --yes --quiet --prefix "$cache/kubernetes" --channel conda-forge kubernetes-{server,client}=1.34 kubernetes-helm etcd
}

# in_background NAME PROGRAM ARGUMENT...: it ends with the network namespace.
in_background() {
  on_bridge setsid --fork "$programs/$2" "${@:3}" </dev/null >"$logs/$1.log" 2>&1
}

start_control_plane() {
  local at=$cache/run/c$1 token
  mkdir "$at"
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >"$at/tokens.csv"
  openssl req -x509 -days 2 -newkey rsa:2048 -nodes -keyout "$at/key" -out "$at/crt" -subj "/CN=c$1" \
    -addext subjectAltName=IP:192.0.2.254 -addext basicConstraints=critical,CA:FALSE 2>/dev/null
  jq -n --arg server "https://192.0.2.254:644$1" --rawfile ca "$at/crt" --arg token "$token" '{
    apiVersion: "v1", kind: "Config", "current-context": "vm", contexts: [{name: "vm", context: {cluster: "vm", user: "vm"}}],
    clusters: [{name: "vm", cluster: {$server, "certificate-authority-data": ($ca | @base64)}}], users: [{name: "vm", user: {$token}}]}' \
    >"$at/admin.conf"
  in_background "c$1-apiserver" kube-apiserver --etcd-servers http://localhost:2379 --etcd-prefix "/c$1" --secure-port "644$1" \
    --bind-address 192.0.2.254 --advertise-address 192.0.2.254 --tls-cert-file "$at/crt" --tls-private-key-file "$at/key" \
    --token-auth-file "$at/tokens.csv" --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/16 \
    --service-account-issuer "c$1" --service-account-key-file "$at/key" --service-account-signing-key-file "$at/key"
  eventually "the API server of c$1 is ready" kubectl_in "$1" get --raw /readyz
  in_background "c$1-controllers" kube-controller-manager --kubeconfig "$at/admin.conf" --leader-elect=false --secure-port 0 \
    --root-ca-file "$at/crt" --service-account-private-key-file "$at/key" --node-monitor-grace-period 5m
  on_bridge "$programs/helm" install godwit deploy/helm/godwit --kubeconfig "$at/admin.conf" --namespace kube-system \
    --set "clusterName=c$1" >/dev/null
}

start_node() {
  on "$1" 'cat >/usr/local/bin/kubelet; chmod +x /usr/local/bin/kubelet' <"$programs/kubelet"
  on "$1" 'mkdir -p /etc/kubernetes /etc/cni/net.d; cat >/etc/kubernetes/admin.conf' <"$cache/run/c$1/admin.conf"
  on "$1" 'cat >/etc/containerd/config.toml' <<'TOML'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:vm"
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { SystemdCgroup = true }
TOML
  jq -n '{cniVersion: "1.0.0", name: "pods", plugins: [{type: "bridge", ipam: {type: "host-local", subnet: "10.244.0.0/24"}}]}' |
    on "$1" 'cat >/etc/cni/net.d/10-pods.conflist'
  jq -n '{apiVersion: "kubelet.config.k8s.io/v1beta1", kind: "KubeletConfiguration", cgroupDriver: "systemd", resolvConf: ""}' |
    on "$1" 'cat >/etc/kubernetes/kubelet.json'
  on "$1" 'systemctl --quiet disable --now docker.socket docker.service; dpkg --install debs/cni/*.deb >/dev/null; systemctl restart containerd'
  guest_image localhost/pause:vm '["/usr/bin/sleep", "infinity"]' | on "$1" 'ctr -n k8s.io images import - >/dev/null'
  on "$1" 'systemd-run --quiet --unit kubelet kubelet --config /etc/kubernetes/kubelet.json --kubeconfig /etc/kubernetes/admin.conf'
  eventually "g$1 is a ready node" kubectl_in "$1" wait --for=condition=Ready "node/g$1"
}

pod_runs_at() { [[ $(kubectl_in 1 get mobilepod redis -o 'jsonpath={.status.node} {.status.state}') == "$1 Running" ]]; }

a_pod_moves_between_clusters() {
  say "starting two clusters"
  install_kubernetes
  on_bridge ip link set lo up
  in_background etcd etcd --data-dir "$cache/run/etcd" --unsafe-no-fsync
  both start_control_plane
  both start_node

  say "godwit up and join"
  # Kubernetes alone fills the emulated CPUs, and a site would shed the Pod under test.
  local n options="--set deadline_scale=$DEADLINE_SCALE --set cpu_threshold=1000 --set routed_networks=192.0.2.0/24"
  on 1 "godwit up --address 192.0.2.1 $options" >"$logs/g1.up" 2>&1 || die "godwit up: $(tail -n 5 "$logs/g1.up")"
  on 2 "godwit join $(on 1 'godwit invite --json' | jq -r .token) --address 192.0.2.2 $options" >"$logs/g2.up" 2>&1 ||
    die "godwit join: $(tail -n 5 "$logs/g2.up")"
  for n in 1 2; do
    grep -q 'restarted containerd' "$logs/g$n.up" || die "g$n has not set up containerd: $(cat "$logs/g$n.up")"
    eventually "g$n hears the other site" hears_other "$n"
  done
  on_bridge ip route add 10.77.0.0/16 via 192.0.2.1

  say "applying redis"
  guest_image docker.io/library/redis:vm '["/usr/bin/redis-server", "--protected-mode", "no", "--save", ""]' |
    on 1 'ctr -n k8s.io images import - >/dev/null'
  jq -n '{apiVersion: "godwit.io/v1alpha1", kind: "MobilePod", metadata: {name: "redis"}, spec: {template: {spec: {
    containers: [{name: "redis", image: "redis:vm", resources: {limits: {cpu: "200m", memory: "128Mi"}}}]}}}}' | kubectl_in 1 apply -f -
  eventually "redis runs" pod_runs_at g1
  fill_redis "$(mesh_address)"
  move 1 2 redis
  redis_is_intact
  eventually "the MobilePod shows the move" pod_runs_at g2
  on 2 'grep "^0::/kubepods.slice/.*\.scope$" /proc/$(pgrep -x redis-server)/cgroup' || die "redis is in no scope of systemd's"

  say "removing it, and the runtime handler"
  disconnect_clients
  kubectl_in 1 delete mobilepod redis --timeout 5m
  on 2 'systemctl stop godwit; godwit teardown; ! grep godwit /etc/containerd/config.toml && systemctl is-active containerd'
}
