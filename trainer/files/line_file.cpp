#include "trainer/files/line_file.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <fstream>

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

}  // namespace

LineFile::~LineFile() {
  if (descriptor_ >= 0) ::close(descriptor_);
}

std::string LineFile::put(std::string_view line) {
  if (waiting_.size() + line.size() < kMostWaiting) waiting_.append(line).push_back('\n');
  if (descriptor_ < 0) descriptor_ = ::open(path_.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666);
  if (descriptor_ < 0) return std::strerror(errno);
  const off_t end = ::lseek(descriptor_, 0, SEEK_END);
  if (const int error = write_all(descriptor_, waiting_); error != 0) {
    const int cut = ::ftruncate(descriptor_, end);  // the part that did fit
    return std::strerror(cut == 0 ? error : errno);
  }
  waiting_.clear();
  return "";
}

void replace_text(const std::string& path, const std::string& text) {
  if (!replace_file(path, text)) return;
  std::ofstream(path) << text;  // a full disk has room for one of them
}

}  // namespace lockstep::trainer
