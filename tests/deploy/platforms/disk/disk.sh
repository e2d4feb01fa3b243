#!/usr/bin/env bash
# Makes FOLDER/disk, from which every guest starts, with the code of this checkout: disk.sh FOLDER
#
# The disk has Debian, cqueue in /opt/cqueue, the programs and images for Kubernetes, and the files of the machines
# node1 to node3 for systemd-nspawn. Only the network and SSH start by themselves.
set -euo pipefail
umask 022

folder=$(realpath "$1")
root=$folder/root

# The guide's first command runs here, because a guest reaches no package index.
install_cqueue() {
    mkdir "$root/root/cqueue"
    tar -c --exclude __pycache__ LICENSE pyproject.toml cqueue packages/{client,server} | tar -C "$root/root/cqueue" -x
    .venv/bin/python -m pip download -qq --disable-pip-version-check --dest "$root/root/wheels" \
        --python-version "$(cat .python-version)" --no-deps --requirement requirements/build.txt --requirement requirements/run.txt
    local command
    command=$(grep -m 1 'pip install' docs/production/cluster.md)
    chroot "$root" /usr/bin/env -i -C /root/cqueue PATH=/usr/local/bin:/usr/bin PIP_QUIET=1 PIP_NO_INDEX=1 PIP_FIND_LINKS=/root/wheels \
        sh -ec "$command"
}

allow_ssh() {
    ssh-keygen -q -t ed25519 -N '' -C '' -f "$folder/key"
    install -D "$folder/key.pub" "$root/root/.ssh/authorized_keys"
    install -m 0600 "$folder/key" "$root/root/.ssh/id_ed25519"
    printf 'StrictHostKeyChecking no\nLogLevel ERROR\n' >"$root/root/.ssh/config"
    # The default key exchange takes seconds in an emulated machine.
    printf 'UsePAM no\nKexAlgorithms curve25519-sha256\n' >"$root/etc/ssh/sshd_config.d/fast.conf"
}

configure_system() {
    : >"$root/etc/resolv.conf"
    echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
    for number in 1 2 3; do
        echo "10.0.2.2$number node$number.internal node$number" >>"$root/etc/hosts"
    done
    chroot "$root" systemctl --quiet enable systemd-networkd
    chroot "$root" systemctl --quiet disable containerd e2scrub_reap
    chroot "$root" systemctl --quiet mask timers.target getty.target
}

# identify ROOT NAME INTERFACE ADDRESS
identify() {
    echo "$2" >"$1/etc/hostname"
    openssl rand -hex 16 >"$1/etc/machine-id"
    printf '[Match]\nName=%s\n[Network]\nAddress=%s/24\nGateway=10.0.2.2\nLinkLocalAddressing=no\n' "$3" "$4" \
        >"$1/etc/systemd/network/10-address.network"
}

add_machines() {
    mkdir -p "$root/etc/systemd/nspawn"
    for number in 1 2 3; do
        local machine=$root/node$number
        mkdir "$machine"
        cp -a "$root"/{bin,etc,home,lib,lib64,root,sbin,srv,var} "$machine"
        # With hard links, the emulator translates each program only once.
        cp -al "$root"/{opt,usr} "$machine"
        identify "$machine" "node$number" host0 "10.0.2.2$number"
        printf '[Exec]\nPrivateUsers=no\n[Network]\nBridge=br0\n' >"$root/etc/systemd/nspawn/node$number.nspawn"
    done
    mkdir -p "$root/var/lib/machines"
    mv "$root"/node? "$root/var/lib/machines"
}

# Unpacking would take minutes in a guest. This containerd runs no container, and ends with its namespaces.
import_images() {
    printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >"$root/etc/containerd/config.toml"
    unshare --mount --net --pid --fork --kill-child --root "$root" sh -ec '
        mount -t proc -o ro proc /proc
        containerd --log-level error &
        until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.1; done
        ctr --namespace k8s.io images import -' <"$folder/images.tar"
}

rm -rf "$root" "$folder"/{disk,key,key.pub}
cp -a "$folder/debian" "$root"
install_cqueue
allow_ssh
configure_system
add_machines
identify "$root" guest br0 10.0.2.15
printf '[NetDev]\nName=br0\nKind=bridge\n' >"$root/etc/systemd/network/br0.netdev"
printf '[Match]\nName=eth0\n[Network]\nBridge=br0\n' >"$root/etc/systemd/network/eth0.network"
cp "$folder"/kubernetes/bin/{kubelet,kube-proxy} "$root/usr/local/bin"
import_images
mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$root" "$folder/disk" 16G
rm -rf "$root"
