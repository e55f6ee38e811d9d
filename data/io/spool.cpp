#include "data/io/spool.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <utility>

#include "core/error.h"

namespace lockstep::data {

Spool::Spool(std::string directory, std::size_t memory_bytes)
    : directory_(std::move(directory)), memory_bytes_(memory_bytes) {
  std::error_code unknown;
  if (directory_.empty()) directory_ = std::filesystem::temp_directory_path(unknown).string();
  if (directory_.empty()) directory_ = "/tmp";
}

Spool::~Spool() {
  if (descriptor_ >= 0) ::close(descriptor_);
}

void Spool::fail() const {
  const std::string reason = std::strerror(errno);
  throw Error(Fault::data, "cannot use a temporary file in '" + directory_ + "': " + reason,
              "free some space there; if it is the default directory, set TMPDIR to another");
}

void Spool::append(std::span<const std::byte> bytes) {
  if (tail_.size() + bytes.size() > memory_bytes_) {
    spill(tail_);
    tail_.clear();
  }
  if (bytes.size() > memory_bytes_) return spill(bytes);
  tail_.insert(tail_.end(), bytes.begin(), bytes.end());
}

void Spool::spill(std::span<const std::byte> bytes) {
  if (descriptor_ < 0) {
    std::string path = directory_ + "/lockstep-spool-XXXXXX";
    descriptor_ = ::mkostemp(path.data(), O_CLOEXEC);
    if (descriptor_ < 0) fail();
    ::unlink(path.c_str());
  }
  for (std::span<const std::byte> rest = bytes; !rest.empty();) {
    const ssize_t written = ::write(descriptor_, rest.data(), rest.size());
    if (written < 0 && errno != EINTR) fail();
    if (written > 0) rest = rest.subspan(static_cast<std::size_t>(written));
  }
  spilled_ += bytes.size();
}

void Spool::read(std::size_t offset, std::span<std::byte> into) const {
  while (!into.empty() && offset < spilled_) {
    const ssize_t got = ::pread(descriptor_, into.data(), into.size(), static_cast<off_t>(offset));
    if (got < 0 && errno == EINTR) continue;
    if (got <= 0) fail();
    offset += static_cast<std::size_t>(got);
    into = into.subspan(static_cast<std::size_t>(got));
  }
  if (!into.empty())
    std::ranges::copy(std::span(tail_).subspan(offset - spilled_, into.size()), into.begin());
}

std::string existing_directory_of(const std::string& output) {
  std::filesystem::path folder = std::filesystem::absolute(output).parent_path();
  for (std::error_code unknown;
       folder.has_relative_path() && !std::filesystem::is_directory(folder, unknown);)
    folder = folder.parent_path();
  return folder;
}

}  // namespace lockstep::data
