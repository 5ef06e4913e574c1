# shellcheck shell=bash
# shellcheck disable=SC2154 # demo.sh sets the variables
# The part of deploy/demo.sh that moves a Pod between two Kubernetes clusters.

kubectl_at() { "$lab" exec "$1" kubectl "${@:2}"; }

# join_clusters: makes the node of each cluster a site.
join_clusters() {
  step "two Kubernetes clusters, c1 and c2, each with Godwit's Helm chart"
  "$lab" up 2 --kubernetes --rate 1gbit --bin "$godwit"
  step "godwit up at the node of c1, and godwit join at that of c2"
  # These sites have no cgroup limits, so each measures the whole machine, whose load must not move the Pod.
  local options=(--network lab --set cpu_threshold=1000 --set gossip_ms=1000 --set routed_networks=10.99.0.254/32) site
  in_site s1 up --address 10.99.0.1 "${options[@]}"
  in_site s2 join "$(in_site s1 invite --json | jq -r .token)" --address 10.99.0.2 "${options[@]}"
  # A site of the lab has no systemd, through which godwit would do this.
  for site in s1 s2; do
    # shellcheck disable=SC2016 # the site's shell expands it
    "$lab" exec "$site" sh -c 'pid=$(cat /run/kubernetes/containerd); kill "$pid"; tail --pid "$pid" -f /dev/null'
    "$lab" start "$site"
  done
  in_site s1 clusters
}

runs_in() { [[ $(kubectl_at s1 get mobilepod counter -o 'jsonpath={.status.cluster} {.status.state}') == "$1 Running" ]]; }

move_a_pod() {
  step "kubectl apply in c1: a MobilePod that counts, holds memory and writes a file"
  "$lab" exec s1 ctr -n k8s.io images import - <"$image" >/dev/null
  kubectl_at s1 apply -f - <<'YAML'
apiVersion: godwit.io/v1alpha1
kind: MobilePod
metadata: { name: counter }
spec:
  template:
    spec:
      containers:
        - name: counter
          image: godwit-workload:latest
          args: [--memory-mb, "64"]
          resources: { limits: { cpu: 200m, memory: 96Mi } }
YAML
  until_true 120 "the Pod runs" runs_in c1
  address=$(kubectl_at s1 get mobilepod counter -o 'jsonpath={.status.address}')
  "$lab" backbone ip route replace "$address" via 10.99.0.1
  until_true 60 "the Pod answers" counter
  local first last
  first=$(counter)

  step "kubectl drain of its node: the Pod moves to the other cluster"
  kubectl_at s1 drain s1 --timeout 3m
  until_true 60 "the Pod runs in c2" runs_in c2
  kubectl_at s1 events --for mobilepod/counter
  kubectl_at s1 get mobilepods
  kubectl_at s2 get pods -o wide
  last=$(counter)
  jq -ne --argjson first "$first" --argjson last "$last" '$first.instance == $last.instance and $first.ticks < $last.ticks' \
    >/dev/null || die "the counter was broken: $first, then $last"
  echo "the same instance goes on counting: $first, then $last"
  [[ $keep == no ]] || printf '\nGODWIT_LAB_NAME=demo %s\n' "$lab exec s2 kubectl get mobilepods" "$lab down"
}
