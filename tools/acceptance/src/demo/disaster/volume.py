"""Writes and verifies reproducible random data, in extents of 4 MiB that are spread over a whole disk.

Usage: volume.py write|change DISK DATA_MIB      `change` replaces 1 % of the extents
       volume.py compare DISK DATA_MIB REPLICA…  prints whether the disk has the changed data, and zeros elsewhere

DISK is a file, or the NBD socket of a volume's head. Reading 2 TiB of holes would take hours. So `compare` reads the data, every MiB
for which a replica's file has allocated anything, and a sample of the rest. Each MiB of data starts with $MARKER.
"""

import errno
import os
import random
import socket
import struct
import sys

MIB = 1 << 20
EXTENT_MIB = 4
SAMPLED_MIB = 256


class Head:
    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(path)
        self.socket.settimeout(300)
        self.replies = self.socket.makefile("rb")
        assert self.replies.read(18).startswith(b"NBDMAGICIHAVEOPT")
        self.socket.sendall(struct.pack(">I8sII4s", 3, b"IHAVEOPT", 1, 4, b"disk"))
        self.size_mib = struct.unpack(">QH", self.replies.read(10))[0] // MIB

    def request(self, kind, mib, length, data=b""):
        self.socket.sendall(struct.pack(">IHHQQI", 0x25609513, 0, kind, 0, mib * MIB, length) + data)
        if error := struct.unpack(">IIQ", self.replies.read(16))[1]:
            raise OSError(error, f"{os.strerror(error)} at MiB {mib}")

    def read(self, mib):
        self.request(0, mib, MIB)
        return self.replies.read(MIB)

    def write(self, mib, data):
        self.request(1, mib, len(data), data)

    def flush(self):
        self.request(3, 0, 0)


class File:
    def __init__(self, path):
        self.file, self.size_mib = os.open(path, os.O_RDWR), os.path.getsize(path) // MIB

    def write(self, mib, data):
        assert os.pwrite(self.file, data, mib * MIB) == len(data)

    def flush(self):
        os.fsync(self.file)


def extents(size_mib, data_mib):
    """Their starts. The first and the last MiB of the disk have data."""
    count, chance = data_mib // EXTENT_MIB, random.Random(0)
    stride = size_mib // count
    return [0, *(n * stride + chance.randint(0, stride - EXTENT_MIB) for n in range(1, count - 1)), size_mib - EXTENT_MIB]


def contents(mib, version):
    marker = os.environ.get("MARKER", "").encode()
    return marker + random.Random(f"{mib} {version}").randbytes(MIB - len(marker))


def allocated(replica):
    """The MiB of the volume that are no hole in that file. After 64 MiB, it has 1 MiB of checksums before each 512 MiB."""
    file, at = os.open(replica, os.O_RDONLY), 64
    while True:
        try:
            at = os.lseek(file, at * MIB, os.SEEK_DATA) // MIB
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        group, offset = divmod(at - 64, 513)
        if offset > 0:
            yield group * 512 + offset - 1
        at += 1


def differences(disk, versions, replicas):
    stored = [set(allocated(replica)) for replica in replicas]
    yield from (f"{replica} lacks data" for replica, has in zip(replicas, stored) if not has >= versions.keys())
    sample = random.choices(range(disk.size_mib), k=SAMPLED_MIB)
    for mib in sorted(set(versions).union(sample, *stored)):
        if mib < disk.size_mib and disk.read(mib) != (contents(mib, versions[mib]) if mib in versions else bytes(MIB)):
            yield f"MiB {mib} differs"


def main(action, path, data_mib, *replicas):
    disk = File(path) if os.path.isfile(path) else Head(path)
    starts = extents(disk.size_mib, int(data_mib))
    written = {"write": starts, "change": starts[::100]}
    if action == "compare":
        assert replicas, "no replica was found"
        versions = {start + n: version for version in written for start in written[version] for n in range(EXTENT_MIB)}
        if difference := next(differences(disk, versions, replicas), None):
            print(difference, file=sys.stderr)
        print("false" if difference else "true")
        return
    for start in written[action]:
        disk.write(start, b"".join(contents(start + n, action) for n in range(EXTENT_MIB)))
    disk.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
