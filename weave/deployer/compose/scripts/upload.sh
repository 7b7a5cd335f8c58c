# NUMBER: store a release and some copies, which the input has as a tar archive. All is on the disk before it has its name.
umask 077; rm -rf upload; mkdir -p files releases upload/files upload/release
tar -xpf - -C upload
sync_tree() { find "$1" \( -type f -o -type d \) -exec sync {} +; }
sync_tree upload

# A damaged copy is repaired in place, because a container may have mounted it.
for copy in upload/files/*; do
    [ -e "$copy" ] || continue
    target=${copy#upload/}
    if [ ! -e "$target" ]; then mv "$copy" files/; continue; fi
    if [ -d "$copy" ]; then find "$target" -mindepth 1 -delete; cp -a "$copy/." "$target"; else cp -p "$copy" "$target"; fi
    sync_tree "$target"
done
sync files

if [ -d "releases/$1" ]; then mv upload/release/* "releases/$1"; else mv upload/release "releases/$1"; fi
[ -e compose.json ] || ln -sfn "releases/$1/compose.json" compose.json
sync "releases/$1" releases .; rm -r upload
