#!/bin/bash
# Boots a machine as a container; run by container.py, as root, in mount and process namespaces of
# its own, which end with this script.
#
#   container.sh IMAGE PAYLOAD SKIP FOLDER NAME CONSOLE SERIAL PORT CGROUP
#
# IMAGE     the root file system; only read: what is written goes to a disk in FOLDER, of DISK_SIZE,
#           which the machine can fill without harm to this computer
# PAYLOAD   the initial file system of a machine; SKIP bytes of it are the kernel's matter
# CONSOLE, SERIAL   terminals that the machine has as hvc0 and ttyS0
# PORT      its end of the cable in this network namespace, or nothing: the machine has eth1 then
# CGROUP    its cgroup in the unified hierarchy
set -euo pipefail
umask 022 # the machine's root folder gets its mode from here
PATH=$PATH:/usr/sbin:/sbin

DISK_SIZE=1G

image=$1 payload=$2 skip=$3 folder=$4 name=$5 console=$6 serial=$7 port=$8 cgroup=$9
echo 0 >"$cgroup/cgroup.procs"
# The guest's systemd needs cgroup v2, which a host with both versions mounts elsewhere.
[ -e /sys/fs/cgroup/cgroup.procs ] || mount --bind /sys/fs/cgroup/unified /sys/fs/cgroup

cd "$folder"
mkdir -p image disk root
if [ ! -d payload ]; then
    rm -rf unpacked # of one that was killed here
    truncate -s "$DISK_SIZE" disk.ext4
    mke2fs -q -F -t ext4 disk.ext4
    mkdir unpacked
    tail -c "+$((skip + 1))" "$payload" | (cd unpacked && busybox cpio -idmu 2>/dev/null)
    mv unpacked/payload payload
    rm -r unpacked
fi
mkdir -p /run/systemd/nspawn
mount -t tmpfs nspawn /run/systemd/nspawn # two machines of one name know nothing of each other
mount -o loop,ro "$image" image
mount -o loop,noatime disk.ext4 disk
mkdir -p disk/written disk/work
layers=lowerdir=$folder/payload:$folder/image,upperdir=$folder/disk/written,workdir=$folder/disk/work
mount -t overlay overlay -o "$layers" root

network=(--private-network)
if [ -n "$port" ]; then
    unshare --net sleep infinity &
    until [ "$(readlink "/proc/$!/ns/net")" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.01; done
    ip link delete "$port" 2>/dev/null || true # of a machine that was killed a moment ago
    ip link add "$port" type veth peer name eth1 netns "$!"
    ip link set "$port" master hub up
    network=("--network-namespace-path=/proc/$!/ns/net" --capability=CAP_NET_ADMIN)
fi
# Not exec: the first process of a namespace has to take care of what others leave behind.
systemd-nspawn --quiet --directory=root --boot --register=no --keep-unit \
    --machine="$name" --console=pipe --kill-signal=SIGRTMIN+4 "${network[@]}" \
    --bind="$console:/dev/hvc0" --bind="$serial:/dev/ttyS0"
