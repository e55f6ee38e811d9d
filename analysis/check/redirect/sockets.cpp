// Unix sockets in the view of overlay.h. A path in the upper layer would be too long for a socket's address,
// so the socket is created in socket_directory(), and the view gets a symbolic link to it.
#include <fcntl.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdio>
#include <cstring>

#include "analysis/check/redirect/overlay.h"
#include "analysis/check/redirect/replaced.h"

namespace lockstep::check {
namespace {

/// Resolves the path of a Unix socket into `place`. Returns false for any other kind of address.
bool resolve_socket(const sockaddr_un* address, socklen_t size, bool follow, Place& place) {
  constexpr std::size_t kStart = offsetof(sockaddr_un, sun_path);
  if (!has_overlay() || address == nullptr || size <= kStart || address->sun_family != AF_UNIX) return false;
  Path name;
  name.append(address->sun_path, ::strnlen(address->sun_path, size - kStart));
  return name.size > 0 && resolve(AT_FDCWD, name.text, follow, place);
}

bool set_address(sockaddr_un& address, const Path& path) {
  if (path.size >= sizeof address.sun_path) return false;
  address.sun_family = AF_UNIX;
  std::memcpy(address.sun_path, path.text, path.size + 1);
  return true;
}

}  // namespace

LOCKSTEP_REPLACE(int, bind, int socket, const sockaddr_un* address, socklen_t size) {
  Place place;
  if (!resolve_socket(address, size, false, place) || place.direct)
    return LOCKSTEP_ORIGINAL(bind)(socket, address, size);
  static int count = 0;
  char name[32];
  std::snprintf(name, sizeof name, "/%x-%x", ::getpid(), __atomic_add_fetch(&count, 1, __ATOMIC_RELAXED));
  sockaddr_un real{};
  errno = ENAMETOOLONG;
  if (set_address(real, Path(socket_directory(), name)) && ::symlink(real.sun_path, place.path.text) == 0)
    return LOCKSTEP_ORIGINAL(bind)(socket, &real, sizeof real);
  if (errno == EEXIST) errno = EADDRINUSE;
  return -1;
}

LOCKSTEP_REPLACE(int, connect, int socket, const sockaddr_un* address, socklen_t size) {
  Place place;
  sockaddr_un real{};
  if (resolve_socket(address, size, true, place) && place.direct && set_address(real, place.path))
    return LOCKSTEP_ORIGINAL(connect)(socket, &real, sizeof real);
  return LOCKSTEP_ORIGINAL(connect)(socket, address, size);
}

}  // namespace lockstep::check
