#include "core/system/input_file.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <limits>
#include <vector>

namespace lockstep {
namespace {

/// Whoever writes to a pipe may first have to fetch what it writes.
constexpr int kPipePatienceMs = 60'000;

class Input {
 public:
  /// Pipes open without a writer, so opening never blocks. Devices are not even opened.
  Input(const std::string& path, const InputKind& kind, bool pipes) : path_(path), kind_(kind) {
    struct stat found {};
    if (::stat(path.c_str(), &found) != 0) throw refusal(std::strerror(errno));
    is_pipe_ = S_ISFIFO(found.st_mode);
    if (S_ISDIR(found.st_mode)) throw refusal("it is a directory");
    if (is_pipe_ && !pipes) throw refusal("it is a pipe, not a file");
    if (!is_pipe_ && !S_ISREG(found.st_mode)) throw refusal("it is a device, not a file");
    if (static_cast<std::size_t>(found.st_size) > kind.most_bytes) throw too_large();
    descriptor_ = ::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (descriptor_ < 0) throw refusal(std::strerror(errno));
  }
  Input(const Input&) = delete;
  Input& operator=(const Input&) = delete;
  ~Input() {
    if (descriptor_ >= 0) ::close(descriptor_);
  }

  [[nodiscard]] std::string read() const {
    std::string text;
    std::vector<char> block(1 << 16);
    while (const std::size_t got = read_some(block)) {
      text.append(block.data(), got);
      if (text.size() > kind_.most_bytes) throw too_large();
    }
    if (is_pipe_ && text.empty()) throw refusal("it is a pipe with no writer");
    return text;
  }

  [[nodiscard]] Error refusal(const std::string& reason) const {
    return {kind_.fault, "cannot read " + std::string(kind_.what) + " '" + path_ + "': " + reason,
            std::string(kind_.hint)};
  }

 private:
  /// 0 at the end.
  [[nodiscard]] std::size_t read_some(std::vector<char>& block) const {
    for (;;) {
      const ssize_t got = ::read(descriptor_, block.data(), block.size());
      if (got >= 0) return static_cast<std::size_t>(got);
      if (errno != EAGAIN && errno != EINTR) throw refusal(std::strerror(errno));
      pollfd writer{descriptor_, POLLIN, 0};
      if (errno == EAGAIN && ::poll(&writer, 1, kPipePatienceMs) == 0)
        throw refusal("it is a pipe that delivered no data for 60 s");
    }
  }
  [[nodiscard]] Error too_large() const {
    return refusal("it is larger than " + std::to_string(kind_.most_bytes >> 20) + " MiB");
  }

  const std::string& path_;
  const InputKind& kind_;
  bool is_pipe_ = false;
  int descriptor_ = -1;
};

}  // namespace

void expect_file(const std::string& path, const InputKind& kind) { const Input input(path, kind, false); }

std::string read_file(const std::string& path, const InputKind& kind) {
  return Input(path, kind, true).read();
}

std::ifstream open_input(const std::string& path, const InputKind& kind) {
  const Input input(path, kind, false);
  std::ifstream file(path, std::ios::binary);
  if (!file) throw input.refusal(std::strerror(errno));
  return file;
}

std::ifstream open_if_regular(const std::string& path) {
  std::error_code unknown;
  return std::ifstream(std::filesystem::is_regular_file(path, unknown) ? path : "", std::ios::binary);
}

std::string file_start(const std::string& path, std::size_t bytes) {
  std::string start(bytes, '\0');
  std::ifstream file = open_if_regular(path);
  file.read(start.data(), std::ssize(start));
  start.resize(static_cast<std::size_t>(file.gcount()));
  return start;
}

bool read_line(std::istream& in, std::string& line, std::size_t most_bytes) {
  line.clear();
  if (in.peek() == std::istream::traits_type::eof()) return false;
  for (char c = 0; line.size() < most_bytes; line += c)
    if (!in.get(c) || c == '\n') return true;
  in.ignore(std::numeric_limits<std::streamsize>::max(), '\n');
  return true;
}

std::vector<std::filesystem::path> directory_entries(const std::filesystem::path& directory,
                                                     std::string_view prefix) {
  std::vector<std::filesystem::path> found;
  std::error_code failure;
  for (std::filesystem::directory_iterator entry(directory, failure), end; entry != end;
       entry.increment(failure))
    if (entry->path().filename().string().starts_with(prefix)) found.push_back(entry->path());
  std::ranges::sort(found);
  return found;
}

}  // namespace lockstep
