#include "data/io/offset_file.h"

#include <atomic>
#include <cerrno>
#include <cstring>
#include <utility>

#include <fcntl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

namespace lockstep::data {
namespace {

std::atomic<std::uint64_t> kept_open{0};

/// Half of what the process may have is left for others.
bool may_keep() {
  rlimit allowed{};
  ::getrlimit(RLIMIT_NOFILE, &allowed);
  if (kept_open.fetch_add(1) < allowed.rlim_cur / 2) return true;
  --kept_open;
  return false;
}

std::string read_all(int descriptor, std::int64_t at, std::span<std::byte> into) {
  while (!into.empty()) {
    const ssize_t got = ::pread(descriptor, into.data(), into.size(), at);
    if (got < 0 && errno == EINTR) continue;
    if (got <= 0) return got < 0 ? std::strerror(errno) : "unexpected end of file";
    into = into.subspan(static_cast<std::size_t>(got));
    at += got;
  }
  return {};
}

}  // namespace

OffsetFile::OffsetFile(std::string path) : path_(std::move(path)), descriptor_(open()) {
  struct stat found {};
  if (descriptor_ < 0 || ::fstat(descriptor_, &found) != 0) return;
  device_ = found.st_dev;
  inode_ = found.st_ino;
  kept_ = may_keep();
  if (!kept_) ::close(std::exchange(descriptor_, -1));
}

OffsetFile::~OffsetFile() {
  if (descriptor_ >= 0) ::close(descriptor_);
  if (kept_) --kept_open;
}

int OffsetFile::open() const { return ::open(path_.c_str(), O_RDONLY | O_CLOEXEC); }

std::string OffsetFile::read(std::int64_t at, std::span<std::byte> into) const {
  if (kept_) return read_all(descriptor_, at, into);
  const int descriptor = open();
  if (descriptor < 0) return std::strerror(errno);
  struct stat found {};
  const bool same = ::fstat(descriptor, &found) == 0 && found.st_dev == device_ && found.st_ino == inode_;
  std::string trouble = same ? read_all(descriptor, at, into) : "the file was replaced after it was opened";
  ::close(descriptor);
  return trouble;
}

}  // namespace lockstep::data
