# Close the parent of all projects. With `userns-remap`, runc may resolve a mount as the remapped root, whose group
# therefore keeps its access. Docker names its own directory after that uid and gid.
name=$(docker info -f '{{.DockerRootDir}}'); name=${name##*/}
if printf %s "$name" | grep -qxE '[0-9]+\.[0-9]+'; then chgrp "${name#*.}" "$ROOT/"; chmod g=x "$ROOT/"; fi
chmod o= "$ROOT/"
