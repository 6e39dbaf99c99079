#!/usr/bin/env bash
# Runs a command on a Kubernetes node of its own, and ends the node with the command.
#
#   node.sh PROGRAMS DIRECTORY COMMAND...    for example: node.sh target/peers/kubernetes /tmp/node bash
#
# Needs root, and cgroup v1 or v2. PROGRAMS is the part `kubernetes` of install.sh. The node has its own
# network, mounts, processes and control groups, so that nothing of it stays on the machine. Names of pods and services
# resolve in the command. 64 empty volumes without a class wait for claims, each for one. The logs are in DIRECTORY/log.
set -euo pipefail

programs=$(realpath "$1")
directory=$(mkdir -p "$2" && realpath "$2")
shift 2
export PATH=$programs/bin:$programs/usr/sbin:$programs/usr/bin:$PATH
address=10.244.0.1

is_v2=no
[ ! -e /sys/fs/cgroup/cgroup.controllers ] || is_v2=yes

# Makes all controllers of the cgroup v2 $1 available to its children.
delegate() { sed 's/[^ ]\+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"; }

# With v1, each control group of the node is a child of the caller's, so that the caller's limits hold for the node, too.
# With v2, only the root can have both processes and children with controllers.
control_groups() {
    local controllers path
    if [ $is_v2 = yes ]; then
        echo "/sys/fs/cgroup/kubernetes-node-$$"
        return
    fi
    while IFS=: read -r _ controllers path; do
        controllers=${controllers#name=}
        [ -z "$controllers" ] || echo "/sys/fs/cgroup/$controllers${path%/}/kubernetes-node-$$"
    done </proc/self/cgroup
}

if [ "${KUBERNETES_NODE:-}" != inside ]; then
    mapfile -t groups < <(control_groups)
    enter=(unshare --cgroup)
    if [ $is_v2 = yes ]; then
        delegate /sys/fs/cgroup
        # The top of the new namespace must be empty. Kubernetes and the command get one share of the CPU, as below.
        enter+=(sh -c 'mkdir "$0" && echo $$ >"$0/cgroup.procs" && exec "$@"' "${groups[0]}/system")
    fi
    for group in "${groups[@]}"; do
        mkdir "$group"
        if [ $is_v2 = no ] && [ -e "$group/cpuset.cpus" ]; then
            cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
            cat "$group/../cpuset.mems" >"$group/cpuset.mems"
        fi
    done
    code=0
    (
        for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
        # If this script is killed, the node ends, too.
        KUBERNETES_NODE=inside exec setpriv --pdeathsig KILL "${enter[@]}" \
            unshare --ipc --mount --net --pid --uts --fork --kill-child --mount-proc "$0" "$programs" "$directory" "$@"
    ) || code=$?
    # The last processes may still be ending.
    for group in "${groups[@]}"; do
        until find "$group" -depth -type d -exec rmdir {} + 2>/dev/null; do sleep 0.1; done
    done
    exit $code
fi

# From here on, this is process 1 of the node.
caller=$PWD
policy=$(realpath "$(dirname "${BASH_SOURCE[0]}")")/small_requests.yaml
rm -rf "${directory:?}"/{var,log}
mkdir -p "$directory"/{var/lib,log}
mount --make-rshared /
mount --bind "$directory/var" /var
mount -t tmpfs tmpfs /run
mount -t sysfs sysfs /sys
if [ $is_v2 = yes ]; then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    delegate /sys/fs/cgroup
else
    mount -t tmpfs tmpfs /sys/fs/cgroup
fi
while IFS=: read -r _ controllers _; do
    [[ $is_v2 = no && -n $controllers ]] || continue
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    # Kubernetes and the command get one share of the CPU together. With a share for each process, they starve the pods.
    if [[ ,$controllers, == *,cpu,* ]]; then
        mkdir "/sys/fs/cgroup/$controllers/system"
        echo $$ >"/sys/fs/cgroup/$controllers/system/cgroup.procs"
    fi
done </proc/self/cgroup
# kubelet would change these settings of the whole machine. It sees files with the values that it wants.
mkdir /run/node
cd /run/node
while read -r setting value; do
    echo "$value" >"${setting#*/}"
    mount --bind "${setting#*/}" "/proc/sys/$setting"
done <<'END'
kernel/panic 10
kernel/panic_on_oops 1
vm/overcommit_memory 1
END

hostname node
ip link set lo up
ip link add cni0 type bridge
ip address add $address/24 dev cni0
ip link set cni0 up
ip route add default dev cni0
echo 1 >/proc/sys/net/ipv4/ip_forward

printf '%s\n' "nameserver $address" 'search default.svc.cluster.local svc.cluster.local' 'options ndots:5' >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

openssl genrsa -out accounts.key 2048 2>/dev/null
echo token,admin,admin,system:masters >tokens
cat >kubeconfig <<END
{kind: Config, apiVersion: v1, current-context: node,
 contexts: [{name: node, context: {cluster: node, user: admin}}], users: [{name: admin, user: {token: token}}],
 clusters: [{name: node, cluster: {server: "https://$address:6443", certificate-authority: /run/node/apiserver.crt}}]}
END
cat >kubelet.yaml <<END
kind: KubeletConfiguration
apiVersion: kubelet.config.k8s.io/v1beta1
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
clusterDNS: [$address]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
evictionHard: {memory.available: 100Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
oomScoreAdj: 0
resolvConf: ""
volumePluginDir: /var/lib/kubelet/plugins
END
cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true
sandbox_image = "docker.io/library/pause:1"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$programs/lib/cni"
conf_dir = "/run/node/cni"
END
mkdir cni
cat >cni/node.conflist <<END
{"cniVersion": "1.0.0", "name": "node", "plugins": [
 {"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.244.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >Corefile <<END
.:53 {
    bind $address
    kubernetes cluster.local {
        kubeconfig /run/node/kubeconfig node
        ttl 5
    }
}
END

start() {
    "$@" >"$directory/log/$1.log" 2>&1 </dev/null &
}
wait_for() {
    local deadline=$((SECONDS + 300))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "node.sh: never succeeds: $*" >&2; exit 1; }
        sleep 0.2
    done
}

start etcd --data-dir /var/lib/etcd --unsafe-no-fsync --listen-peer-urls http://127.0.0.1:2380
start containerd --config containerd.toml
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address --cert-dir /run/node \
    --kubelet-preferred-address-types InternalIP \
    --feature-gates MutatingAdmissionPolicy=true --runtime-config admissionregistration.k8s.io/v1beta1=true \
    --service-cluster-ip-range 10.96.0.0/16 --token-auth-file tokens --authorization-mode RBAC \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key

mkdir -p pause/bin
cp "$programs/bin/busybox" pause/bin/sleep
umoci init --layout image
umoci new --image image:1
umoci insert --image image:1 pause /
umoci config --image image:1 --config.entrypoint /bin/sleep --config.cmd infinity
tar -C image -cf pause.tar .
wait_for ctr version
ctr --namespace k8s.io images import --base-name docker.io/library/pause pause.tar >/dev/null

export KUBECONFIG=/run/node/kubeconfig KUBECACHEDIR=/run/node/cache
wait_for kubectl get --raw /readyz
kubectl create -f "$policy" >/dev/null
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --root-ca-file apiserver.crt \
    --service-account-private-key-file accounts.key --flex-volume-plugin-dir /var/lib/kubelet/plugins
# A pod whose volume was not ready in time is tried again soon, instead of after 5 minutes.
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --pod-max-in-unschedulable-pods-duration 5s
start kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $address --hostname-override node
LD_LIBRARY_PATH=$programs/usr/lib/x86_64-linux-gnu start kube-proxy --kubeconfig kubeconfig --proxy-mode nftables \
    --hostname-override node --conntrack-max-per-core 0 --conntrack-min 0 --oom-score-adj 0
start coredns -conf Corefile
wait_for kubectl wait --for=condition=Ready node/node --timeout=1s
wait_for kubectl get serviceaccount default
has_policy() { [ -n "$(kubectl run probe --image none --dry-run=server -o 'jsonpath={..requests.cpu}')" ]; }
wait_for has_policy
for number in {1..64}; do
    mkdir -p "/var/lib/volumes/$number"
    cat <<END
---
{kind: PersistentVolume, apiVersion: v1, metadata: {name: volume-$number}, spec: {
 capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], local: {path: /var/lib/volumes/$number},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
  {key: kubernetes.io/hostname, operator: In, values: [node]}]}]}}}}
END
done | kubectl create -f - >/dev/null

cd "$caller"
"$@"
