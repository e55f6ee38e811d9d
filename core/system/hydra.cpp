#include "core/system/hydra.h"

#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <thread>

#include "core/system/launcher.h"

namespace lockstep {

void drain_output() {
  std::fflush(nullptr);
  for (const int descriptor : {STDOUT_FILENO, STDERR_FILENO}) {
    struct stat status {};
    if (::fstat(descriptor, &status) != 0 || !S_ISFIFO(status.st_mode)) continue;
    int unread = 0;
    for (int i = 0; i < 200 && ::ioctl(descriptor, FIONREAD, &unread) == 0 && unread > 0; ++i)
      std::this_thread::sleep_for(std::chrono::milliseconds(5));
  }
}

void abort_hydra_job(int exit_code) {
  const char* const connection = environment_variable("PMI_FD");
  if (connection == nullptr || environment_variable("MPI_LOCALNRANKS") == nullptr) return;
  const int descriptor = static_cast<int>(std::strtol(connection, nullptr, 10));
  ucred peer{};
  socklen_t size = sizeof peer;
  if (::getsockopt(descriptor, SOL_SOCKET, SO_PEERCRED, &peer, &size) != 0 || peer.pid != ::getppid()) return;
  drain_output();
  const std::string request = "cmd=abort exitcode=" + std::to_string(exit_code) + "\n";  // PMI-1
  if (::send(descriptor, request.data(), request.size(), MSG_NOSIGNAL) > 0)
    std::this_thread::sleep_for(std::chrono::seconds(1));  // until Hydra ends this process
}

}  // namespace lockstep
