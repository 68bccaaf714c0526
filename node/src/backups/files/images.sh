# Creates the disks of tests.rs in the working directory.
export LC_ALL=C.UTF-8
app=tree/files/persistent/app
mkdir -p $app/uploads tree/files/uploads/empty mount
echo hidden >$app/uploads/hidden
echo old >$app/journaled
ln -s /app/uploads $app/storage
(
    cd tree/files/uploads
    seq 100000 >"José's \"plan\" 1.pdf"
    touch -d @1580702706 J*
    echo latin >"$(printf 'caf\351\nx')"
    truncate -s 1M sparse
    ln -s "$(seq -s / 40)" long
)
mke2fs -q -t ext4 -b 4096 -d tree share 16M

cp share damaged
debugfs -w -R 'zap_block -f /files/uploads/empty -o 40 -l 2 -p 1 0' damaged

# A transaction that is committed, and not yet written to its place.
echo new >block
truncate -s 4096 block
printf 'jo\njw -b %s block\njc\n' "$(debugfs -R 'bmap /files/persistent/app/journaled 0' share)" | debugfs -w -f - share

truncate -s 4M ntfs
mkntfs -q -F -Q ntfs
# cat waits for the exit of the daemon, which inherits descriptor 9.
unshare --mount sh -ec 'ntfs-3g ntfs mount 9>&1; trap "umount mount" EXIT
    mkdir -p "mount/Users/Ana María" mount/files; cp -p tree/files/uploads/J* mount/Users/A*' | cat
# Marks the volume as dirty.
ntfsfix ntfs

truncate -s 20M mbr gpt
echo '63,32768' | sfdisk -q mbr
dd if=share of=mbr bs=1M seek=32256 oflag=seek_bytes conv=notrunc,sparse
printf 'label: gpt\n2048,2048\n4096,8192\n' | sfdisk -q gpt
printf 'LUKS\272\276\0\1' | dd of=gpt bs=1M seek=1 conv=notrunc
dd if=ntfs of=gpt bs=1M seek=2 conv=notrunc,sparse
