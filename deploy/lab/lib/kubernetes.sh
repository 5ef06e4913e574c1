# shellcheck shell=bash
# Kubernetes clusters in the lab's sites. `kubernetes-node` does the work inside of a site.

KUBERNETES_VERSION=1.34
KUBERNETES_PROGRAMS=(kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet kubectl helm)
KUBERNETES_PACKAGES=(etcd-server containernetworking-plugins busybox-static)
KUBERNETES_NODE=/opt/godwit/kubernetes/node

# Puts Kubernetes' programs, Godwit's chart and the node's script where every site sees them.
kubernetes_install() {
  local from=${GODWIT_LAB_KUBERNETES:-$LAB_DIR/base/kubernetes-$KUBERNETES_VERSION/bin} to=$RUN/bin/kubernetes program
  if [ ! -x "$from/kubelet" ]; then
    [ -z "${GODWIT_LAB_KUBERNETES:-}" ] && command -v micromamba >/dev/null ||
      die "--kubernetes: install micromamba, or set GODWIT_LAB_KUBERNETES to a directory with ${KUBERNETES_PROGRAMS[*]}"
    say "downloading Kubernetes $KUBERNETES_VERSION and Helm from conda-forge"
    micromamba create --yes --quiet --prefix "${from%/bin}" --channel conda-forge \
      "kubernetes-server=$KUBERNETES_VERSION" "kubernetes-client=$KUBERNETES_VERSION" kubernetes-helm >&2 9>&-
  fi
  mkdir -p "$to"
  for program in "${KUBERNETES_PROGRAMS[@]}"; do
    [ -e "$to/$program" ] || ln -L -- "$from/$program" "$to/" 2>/dev/null || cp -- "$from/$program" "$to/"
  done
  install -- "$LAB_HOME/kubernetes-node" "$to/node"
  install -- "$LAB_HOME/k3s-layout.sh" "$to/"
  cp -rT -- "$LAB_HOME/../helm/godwit" "$to/chart"
}

# kubernetes_in SITE ARGUMENT...: the node's script. The daemons that it starts must not keep the lab's lock.
kubernetes_in() { "$LAB_HOME/lab" exec "$1" "$KUBERNETES_NODE" "${@:2}" 9>&-; }

# kubernetes_up SITES: a cluster at each site, except that the last WORKERS sites join the cluster before them.
kubernetes_up() {
  local clusters=$(($1 - WORKERS)) k jobs=() job
  ((clusters >= 1)) || die "up: --workers $WORKERS leaves no site for a control plane"
  [ -z "$K3S" ] || ((${NEWEST:-999} <= K3S)) || die "up: --k3s $K3S needs containerd 2: add --newest-docker $K3S"
  kubernetes_install
  packages_add "${KUBERNETES_PACKAGES[@]}"
  # Other labs need not wait for the clusters.
  exec 9>&-
  for ((k = ${K3S:-999}; k <= $1; k++)); do kubernetes_in "s$k" k3s </dev/null; done
  for ((k = 1; k <= clusters; k++)); do
    kubernetes_in "s$k" found "c$k" </dev/null &
    jobs+=($!)
  done
  for job in "${jobs[@]}"; do wait "$job" || die "a cluster does not come up"; done
  for ((k = clusters + 1; k <= $1; k++)); do
    kubernetes_in "s$clusters" credentials "s$k" </dev/null | kubernetes_in "s$k" join || die "site s$k does not join its cluster"
  done
}
