#include "data/hdf5/output_lock.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <mutex>
#include <set>

namespace lockstep::data {
namespace {

std::mutex held_mutex;
std::set<std::string> held_files;

/// Returns false if the file system has no locks.
bool wait_for_lock(int descriptor, const std::string& path, bool& has_told) {
  if (::flock(descriptor, LOCK_EX | LOCK_NB) == 0) return true;
  if (errno != EWOULDBLOCK) return false;
  if (!has_told)
    std::fprintf(stderr, "lockstep: waiting for another process that writes '%s'\n", path.c_str());
  has_told = true;
  while (::flock(descriptor, LOCK_EX) != 0)
    if (errno != EINTR) return false;
  return true;
}

bool has_name(int descriptor, const std::string& file) {
  struct stat own {};
  struct stat named {};
  return ::fstat(descriptor, &own) == 0 && ::stat(file.c_str(), &named) == 0 && own.st_ino == named.st_ino;
}

}  // namespace

OutputLock::OutputLock(const std::string& path) {
  const std::string file = path + ".partial.lock";
  if (const std::scoped_lock guard(held_mutex); !held_files.insert(file).second) return;
  file_ = file;
  for (bool has_told = false;;) {
    descriptor_ = ::open(file.c_str(), O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0666);
    if (descriptor_ < 0 || !wait_for_lock(descriptor_, path, has_told) || has_name(descriptor_, file)) return;
    ::close(descriptor_);  // the previous holder has removed this file
  }
}

OutputLock::~OutputLock() {
  if (descriptor_ >= 0) {
    ::unlink(file_.c_str());
    ::flock(descriptor_, LOCK_UN);  // a forked data worker may still have the descriptor
    ::close(descriptor_);
  }
  const std::scoped_lock guard(held_mutex);
  held_files.erase(file_);
}

}  // namespace lockstep::data
