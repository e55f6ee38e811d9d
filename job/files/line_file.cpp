#include "job/files/line_file.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <fstream>
#include <utility>

#include "core/system/output.h"

namespace lockstep::trainer {

namespace {

constexpr std::size_t kMostWaiting = std::size_t{64} << 20;

/// 0 when all of it was written, else the error.
int write_all(int descriptor, std::string_view text) {
  while (!text.empty()) {
    const ssize_t written = ::write(descriptor, text.data(), text.size());
    if (written < 0 && errno != EINTR) return errno;
    text.remove_prefix(written < 0 ? 0 : static_cast<std::size_t>(written));
  }
  return 0;
}

/// Appends spaces, up to `wanted` bytes or to the end of the file's last block. Returns the new size.
std::size_t grow_with_spaces(int descriptor, std::size_t size, std::size_t wanted) {
  constexpr std::size_t kPiece = 128;  // divides every block size
  const std::string spaces(kPiece, ' ');
  while (size < wanted) {
    const ssize_t written =
        ::pwrite(descriptor, spaces.data(), kPiece - size % kPiece, static_cast<off_t>(size));
    if (written <= 0) break;
    size += static_cast<std::size_t>(written);
  }
  return size;
}

}  // namespace

LineFile::~LineFile() {
  if (descriptor_ >= 0) ::close(descriptor_);
}

std::string LineFile::put(std::string_view line) {
  if (waiting_.size() + line.size() < kMostWaiting) waiting_.append(line).push_back('\n');
  if (descriptor_ < 0)  // a pipe in its place must not block
    descriptor_ = ::open(path_.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC | O_NONBLOCK, 0666);
  if (descriptor_ < 0) return std::strerror(errno);
  const off_t end = ::lseek(descriptor_, 0, SEEK_END);
  if (const int error = write_all(descriptor_, waiting_); error != 0) {
    const int cut = ::ftruncate(descriptor_, end);  // the part that did fit
    return std::strerror(cut == 0 ? error : errno);
  }
  waiting_.clear();
  return "";
}

bool replace_text(const std::string& path, const std::string& text) {
  if (!replace_file(path, text)) return true;
  return (std::ofstream(path) << text).flush().good();  // a full disk has room for one of them
}

bool overwrite_in_place(const std::string& path, const std::function<std::string(std::size_t)>& text_for) {
  // The file is never shortened, so that ranks that write at once all write the same number of bytes.
  constexpr std::size_t kUsualBlock = 4096;
  const int descriptor = ::open(path.c_str(), O_WRONLY | O_CLOEXEC | O_NONBLOCK);
  if (descriptor < 0) return false;
  struct stat found {};
  bool written = false;
  if (::fstat(descriptor, &found) == 0 && S_ISREG(found.st_mode) &&
      std::cmp_less(found.st_size, kMostWaiting)) {
    const std::size_t room =
        grow_with_spaces(descriptor, static_cast<std::size_t>(found.st_size), kUsualBlock);
    std::string text = text_for(room);
    const bool fits = text.size() <= room;
    text.resize(room, ' ');
    written = fits && write_all(descriptor, text) == 0;
  }
  return ::close(descriptor) == 0 && written;  // NFS reports errors only here
}

}  // namespace lockstep::trainer
