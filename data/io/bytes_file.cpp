#include "data/io/bytes_file.h"

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <fstream>

#include <fcntl.h>
#include <lzma.h>
#include <unistd.h>
#include <zlib.h>
#include <zstd.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/input_file.h"
#include "core/system/subprocess.h"
#include "data/io/file_archive.h"
#include "data/io/zip_archive.h"

namespace lockstep::data {

class ByteStream::Source {
 public:
  Source() = default;
  Source(const Source&) = delete;
  Source& operator=(const Source&) = delete;
  virtual ~Source() = default;
  [[nodiscard]] virtual std::size_t read(std::span<std::byte> into) = 0;
  [[nodiscard]] virtual std::optional<std::uint64_t> size() const { return std::nullopt; }
};

namespace {

constexpr int kGzipWindow = 15 + 16;  ///< zlib's way to say: the largest window, gzip header
/// `xz -9` needs 65 MB to unpack; more is a damaged or hostile header.
constexpr std::uint64_t kXzMemory = std::uint64_t{1} << 30;
constexpr int kZstdWindowLog = 31;  ///< large corpora are published with `zstd --long=31`

Error damaged(const std::string& path, const char* format) {
  return {Fault::data, fmt::format("'{}' is a corrupt or truncated {} file", path, format),
          "download it again and check the file size"};
}

/// The file as it is stored.
class StoredFile final : public ByteStream::Source {
 public:
  explicit StoredFile(const std::string& path) : path_(path), file_(open_input(path, {.what = "the file"})) {
    file_.seekg(0, std::ios::end);
    size_ = static_cast<std::uint64_t>(file_.tellg());
    file_.seekg(0);
  }
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override {
    file_.read(reinterpret_cast<char*>(into.data()), static_cast<std::streamsize>(into.size()));
    if (file_.bad()) {
      throw Error(Fault::data, fmt::format("cannot read '{}': {}", path_, std::strerror(errno)),
                  "check the disk or file system");
    }
    return static_cast<std::size_t>(file_.gcount());
  }
  [[nodiscard]] std::optional<std::uint64_t> size() const override { return size_; }
  [[nodiscard]] bool starts_with(std::string_view magic) {
    std::array<std::byte, 8> first{};
    const std::size_t got = read(std::span(first).first(magic.size()));
    file_.clear();
    file_.seekg(0);
    return as_characters(std::span(first).first(got)) == magic;
  }

 private:
  std::string path_;
  std::ifstream file_;
  std::uint64_t size_ = 0;
};

/// A packed file and the block of it that is being unpacked.
class Packed : public ByteStream::Source {
 public:
  Packed(std::unique_ptr<StoredFile> file, std::string path)
      : path_(std::move(path)), block_(kStreamBlock), file_(std::move(file)) {}

 protected:
  /// The next stored bytes, none at the end.
  [[nodiscard]] std::span<std::byte> refill() { return std::span(block_).first(file_->read(block_)); }
  std::string path_;

 private:
  std::vector<std::byte> block_;
  std::unique_ptr<StoredFile> file_;
};

/// One member after the other until the packed bytes end.
class Gzip final : public Packed {
 public:
  Gzip(std::unique_ptr<StoredFile> file, const std::string& path) : Packed(std::move(file), path) {
    if (inflateInit2(&stream_, kGzipWindow) != Z_OK) throw damaged(path, "gzip");
  }
  ~Gzip() override { inflateEnd(&stream_); }
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override {
    const auto room = static_cast<uInt>(std::min(into.size(), kStreamBlock));
    stream_.next_out = reinterpret_cast<Bytef*>(into.data());
    stream_.avail_out = room;
    while (stream_.avail_out > 0) {
      if (stream_.avail_in == 0) {
        const auto packed = refill();
        stream_.next_in = reinterpret_cast<Bytef*>(packed.data());
        stream_.avail_in = static_cast<uInt>(packed.size());
      }
      if (member_ended_ && stream_.avail_in == 0) break;
      if (member_ended_) inflateReset(&stream_);
      const int status = inflate(&stream_, Z_NO_FLUSH);
      member_ended_ = status == Z_STREAM_END;
      if (!member_ended_ && status != Z_OK) throw damaged(path_, "gzip");
    }
    return room - stream_.avail_out;
  }

 private:
  z_stream stream_{};
  bool member_ended_ = false;
};

class Xz final : public Packed {
 public:
  Xz(std::unique_ptr<StoredFile> file, const std::string& path) : Packed(std::move(file), path) {
    if (lzma_stream_decoder(&stream_, kXzMemory, LZMA_CONCATENATED) != LZMA_OK) throw damaged(path, "xz");
  }
  ~Xz() override { lzma_end(&stream_); }
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override {
    stream_.next_out = reinterpret_cast<std::uint8_t*>(into.data());
    stream_.avail_out = into.size();
    while (stream_.avail_out > 0 && !ended_) {
      if (stream_.avail_in == 0 && !last_) {
        const auto packed = refill();
        stream_.next_in = reinterpret_cast<const std::uint8_t*>(packed.data());
        stream_.avail_in = packed.size();
        last_ = packed.empty();
      }
      const lzma_ret status = lzma_code(&stream_, last_ ? LZMA_FINISH : LZMA_RUN);
      ended_ = status == LZMA_STREAM_END;
      if (!ended_ && status != LZMA_OK) throw damaged(path_, "xz");
    }
    return into.size() - stream_.avail_out;
  }

 private:
  lzma_stream stream_ = LZMA_STREAM_INIT;
  bool last_ = false, ended_ = false;
};

class Zstd final : public Packed {
 public:
  Zstd(std::unique_ptr<StoredFile> file, const std::string& path) : Packed(std::move(file), path) {
    if (!context_) throw std::bad_alloc();
    ZSTD_DCtx_setParameter(context_.get(), ZSTD_d_windowLogMax, kZstdWindowLog);
  }
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override {
    ZSTD_outBuffer output{into.data(), into.size(), 0};
    while (output.pos == 0) {
      if (input_.pos == input_.size) {
        const auto packed = refill();
        input_ = {packed.data(), packed.size(), 0};
      }
      if (input_.size == 0 && frame_ended_) break;
      const std::size_t status = ZSTD_decompressStream(context_.get(), &output, &input_);
      frame_ended_ = status == 0;
      const bool truncated = input_.size == 0 && output.pos == 0 && !frame_ended_;
      if (ZSTD_isError(status) != 0 || truncated) throw damaged(path_, "zstd");
    }
    return output.pos;
  }

 private:
  std::unique_ptr<ZSTD_DCtx, decltype(&ZSTD_freeDCtx)> context_{ZSTD_createDCtx(), ZSTD_freeDCtx};
  ZSTD_inBuffer input_{};
  bool frame_ended_ = false;
};

/// Like tar, it runs the program bzip2, which spares the build a library.
class Bzip2 final : public ByteStream::Source {
 public:
  explicit Bzip2(const std::string& path) : path_(path) {
    std::array<int, 2> ends{};
    if (::pipe2(ends.data(), O_CLOEXEC) != 0)
      throw Error(Fault::data, "cannot start bzip2: " + std::string(std::strerror(errno)));
    output_ = ends[0];
    program_ = std::make_unique<Subprocess>(
        std::vector<std::string>{"bzip2", "-dc", "--", path},
        Subprocess::Options{{{STDOUT_FILENO, ends[1]}, {STDERR_FILENO, Subprocess::kDevNull}}, false});
    ::close(ends[1]);
  }
  ~Bzip2() override {
    ::close(output_);
    program_->wait();
  }
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override {
    if (program_->start_error() != 0)
      throw Error(Fault::data, "'" + path_ + "' is compressed with bzip2, but that program is not installed",
                  "install bzip2, or decompress the file elsewhere");
    ssize_t got = ::read(output_, into.data(), into.size());
    while (got < 0 && errno == EINTR) got = ::read(output_, into.data(), into.size());
    if (got < 0 || (got == 0 && program_->wait() != 0)) throw damaged(path_, "bzip2");
    return static_cast<std::size_t>(got);
  }

 private:
  std::string path_;
  int output_ = -1;
  std::unique_ptr<Subprocess> program_;
};

/// A small file in an archive, such as a list of labels.
class Extracted final : public ByteStream::Source {
 public:
  explicit Extracted(std::vector<std::byte> bytes) : bytes_(std::move(bytes)), rest_(bytes_) {}
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override {
    const std::size_t count = std::min(into.size(), rest_.size());
    std::ranges::copy(rest_.first(count), into.begin());
    rest_ = rest_.subspan(count);
    return count;
  }

 private:
  std::vector<std::byte> bytes_;
  std::span<const std::byte> rest_;
};

class Zipped final : public ByteStream::Source {
 public:
  explicit Zipped(ZipReader member) : member_(std::move(member)) {}
  [[nodiscard]] std::size_t read(std::span<std::byte> into) override { return member_.read(into); }

 private:
  ZipReader member_;
};

std::unique_ptr<ByteStream::Source> open(const std::string& path) {
  if (std::error_code unknown; !std::filesystem::exists(path, unknown))
    if (auto bytes = read_archived_file(path)) return std::make_unique<Extracted>(std::move(*bytes));
  auto file = std::make_unique<StoredFile>(path);
  if (file->starts_with("BZh") && file_start(path, 10).ends_with("1AY&SY"))
    return std::make_unique<Bzip2>(path);
  // The third byte says deflate; without it, the first could be a token of 16 bits.
  if (file->starts_with("\x1f\x8b\x08")) return std::make_unique<Gzip>(std::move(file), path);
  constexpr std::string_view kXz("\xfd\x37zXZ\0", 6);
  if (file->starts_with(kXz)) return std::make_unique<Xz>(std::move(file), path);
  // pzstd starts with a skippable frame.
  if (file->starts_with("\x28\xb5\x2f\xfd") || file->starts_with({"P*M\x18\4\0\0\0", 8}))
    return std::make_unique<Zstd>(std::move(file), path);
  return file;
}

}  // namespace

ByteStream::ByteStream(const std::string& path) : path_(path), source_(open(path)) {}
ByteStream::ByteStream(ZipReader member, std::string name)
    : path_(std::move(name)), source_(std::make_unique<Zipped>(std::move(member))) {}
ByteStream::ByteStream(ByteStream&&) noexcept = default;
ByteStream& ByteStream::operator=(ByteStream&&) noexcept = default;
ByteStream::~ByteStream() = default;

std::size_t ByteStream::read(std::span<std::byte> into) {
  std::size_t done = 0;
  while (done < into.size()) {
    const std::size_t got = source_->read(into.subspan(done));
    if (got == 0) break;
    done += got;
  }
  return done;
}

std::vector<std::byte> ByteStream::take(std::uint64_t count) {
  std::vector<std::byte> bytes;
  while (bytes.size() < count) {
    const std::size_t before = bytes.size();
    // A stored file is taken at once: the byte beyond its size finds the end. Doubling keeps copies few.
    const std::uint64_t step = size() ? *size() + 1 : std::max(kStreamBlock, before);
    bytes.resize(static_cast<std::size_t>(before + std::min(step, count - before)));
    const std::size_t got = read(std::span(bytes).subspan(before));
    if (before + got == bytes.size()) continue;
    bytes.resize(before + got);
    break;
  }
  return bytes;
}

std::uint64_t ByteStream::skip_rest() {
  std::vector<std::byte> block(kStreamBlock);
  std::uint64_t skipped = 0;
  while (const std::size_t got = read(block)) skipped += got;
  return skipped;
}

std::optional<std::uint64_t> ByteStream::size() const { return source_->size(); }

std::vector<std::byte> read_bytes(const std::string& path, std::uint64_t most) {
  ByteStream stream(path);
  auto bytes = stream.take(most);
  std::byte next{};
  if (stream.read({&next, 1}) == 0) return bytes;
  throw Error(Fault::data, fmt::format("'{}' exceeds the size limit of {} bytes", path, most),
              "check that it is the right file");
}

std::string without_compression_suffix(const std::string& path) {
  for (const std::string_view suffix : {".gz", ".xz", ".zst", ".zstd", ".bz2"})
    if (path.ends_with(suffix)) return path.substr(0, path.size() - suffix.size());
  return path;
}

std::string read_text(const std::string& path, std::uint64_t most) {
  return std::string(as_characters(read_bytes(path, most)));
}

}  // namespace lockstep::data
