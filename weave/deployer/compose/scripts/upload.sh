# NUMBER: store a release and its copies, which the input has as a tar archive.
umask 077; rm -rf upload; mkdir -p files releases upload/files upload/release
tar -xpf - -C upload
for copy in upload/files/*; do [ ! -e "$copy" ] || [ -e "${copy#upload/}" ] || mv "$copy" files/; done
rm -rf "releases/$1"; mv upload/release "releases/$1"; rm -r upload
