#include "trainer/files/file_broadcast.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <future>
#include <span>
#include <utility>

#include "core/device/memory.h"
#include "core/hash.h"

namespace lockstep::trainer {

namespace {

/// Large enough for a disk and a network, small enough that all nodes read parts of one file.
constexpr std::int64_t kPartBytes = 8 << 20;

/// A part of a file: read by one node, passed on to the others.
struct FilePart {
  std::size_t file = 0;
  std::int64_t offset = 0;
  std::int64_t bytes = 0;
};

std::vector<FilePart> file_parts_of(const std::vector<SourceFile>& sources) {
  std::vector<FilePart> parts;
  for (std::size_t file = 0; file < sources.size(); ++file)
    for (std::int64_t at = 0; at < sources[file].bytes; at += kPartBytes)
      parts.push_back({file, at, std::min(kPartBytes, sources[file].bytes - at)});
  return parts;
}

Error uncopied(const std::string& path, const std::string& why) {
  return {Fault::data, "cannot copy '" + path + "': " + why, "check the file, or remove data.stage_in"};
}

void read_file_part(const SourceFile& source, const FilePart& part, std::byte* into) {
  const int descriptor = ::open(source.path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  if (descriptor < 0) throw uncopied(source.path, std::strerror(errno));
  std::int64_t done = 0;
  ssize_t got = 1;
  while (done < part.bytes && got > 0) {
    got = ::pread(descriptor, into + done, static_cast<std::size_t>(part.bytes - done), part.offset + done);
    if (got < 0 && errno == EINTR)
      got = 1;
    else
      done += std::max<ssize_t>(0, got);
  }
  const std::string why = got < 0 ? std::strerror(errno) : "the file was truncated during the copy";
  ::close(descriptor);
  if (done < part.bytes) throw uncopied(source.path, why);
}

/// A part on its way: its bytes, filled up to whole words with zeros, and then their hash.
class Parcel {
 public:
  void pack(const SourceFile& source, const FilePart& part) {
    zero_tail(part);
    read_file_part(source, part, bytes());
    const std::uint64_t hash = hash_of(part);
    std::memcpy(bytes() + padded(part), &hash, sizeof hash);
  }
  /// What travels of a part; nothing when there is none.
  [[nodiscard]] FlatSpan message(const FilePart* part) const {
    const std::int64_t length = part == nullptr ? 0 : padded(*part) + std::int64_t{sizeof(std::uint64_t)};
    return {memory_.data(), length, Dtype::u8, Device{}};
  }
  /// Puts the part into its file and looks whether the file now holds what was read from the source.
  void unpack(const FilePart& part, const ScratchFiles& copies, Parcel& scratch) const {
    copies.write(part.file, part.offset, {bytes(), static_cast<std::size_t>(part.bytes)});
    scratch.zero_tail(part);
    copies.read(part.file, part.offset, {scratch.bytes(), static_cast<std::size_t>(part.bytes)});
    std::uint64_t sent = 0;
    std::memcpy(&sent, bytes() + padded(part), sizeof sent);
    if (scratch.hash_of(part) == sent) return;
    throw Error(Fault::data,
                "the copy of '" + copies.name(part.file) + "' differs from the original at byte " +
                    std::to_string(part.offset),
                "check this node's disk, memory and network, or remove data.stage_in");
  }

 private:
  static std::int64_t padded(const FilePart& part) { return (part.bytes + 7) / 8 * 8; }
  [[nodiscard]] std::byte* bytes() const { return static_cast<std::byte*>(memory_.data()); }
  void zero_tail(const FilePart& part) { std::memset(bytes() + padded(part) - 8, 0, 8); }
  [[nodiscard]] std::uint64_t hash_of(const FilePart& part) const {
    return hash_floats(memory_.view(Dtype::f32, padded(part) / 4).as<float>());
  }

  Memory memory_ = allocate(Device{}, kPartBytes + 16);
};

/// Passes parts around a ring of one rank a node: in each round every node reads one part and gets all.
class Relay {
 public:
  Relay(std::unique_ptr<comm::Collectives> collectives, const comm::Topology& topology, int rank)
      : collectives_(std::move(collectives)), stream_(make_stream(Device{}, {.name = "stage-in"})) {
    for (int node = 0; node < topology.nodes(); ++node) ring_.push_back(topology.ranks_of(node).front());
    const auto place = std::ranges::find(ring_, rank);
    if (place != ring_.end()) place_ = static_cast<std::size_t>(place - ring_.begin());
  }

  /// `copies` is null on ranks that are not in the ring: they keep pace. Returns the bytes read here.
  std::int64_t run(const std::vector<SourceFile>& sources, const ScratchFiles* copies) {
    const std::vector<FilePart> parts = file_parts_of(sources);
    std::int64_t read = 0;
    const auto load = [&](std::size_t first) {
      if (copies == nullptr || first + place_ >= parts.size()) return;
      const FilePart& part = parts[first + place_];
      ahead_.pack(sources[part.file], part);
      read += part.bytes;
    };
    std::future<void> loading = std::async(std::launch::async, load, 0);
    for (std::size_t first = 0; first < parts.size(); first += ring_.size()) {
      const std::span<const FilePart> round =
          std::span(parts).subspan(first, std::min(ring_.size(), parts.size() - first));
      loading.get();
      std::swap(current_, ahead_);
      loading = std::async(std::launch::async, load, first + ring_.size());  // while this round travels
      for (std::size_t step = 0; step < ring_.size(); ++step) pass(round, step, copies);
      collectives_->barrier(*stream_);  // so that nobody waits longer than a round takes
      stream_->synchronize();
    }
    loading.get();
    return read;
  }

 private:
  /// Keeps the part that came in the step before, while it travels on.
  void pass(std::span<const FilePart> round, std::size_t step, const ScratchFiles* copies) {
    const auto part_at = [&](std::size_t behind) {
      const std::size_t from = (place_ + 2 * ring_.size() - behind) % ring_.size();
      return from < round.size() ? &round[from] : nullptr;
    };
    std::vector<comm::Send> sends;
    std::vector<comm::Recv> receives;
    if (copies != nullptr && step + 1 < ring_.size()) {
      sends.push_back({ring_[(place_ + 1) % ring_.size()], current_.message(part_at(step))});
      receives.push_back(
          {ring_[(place_ + ring_.size() - 1) % ring_.size()], next_.message(part_at(step + 1))});
    }
    collectives_->exchange(sends, receives, *stream_);
    if (const FilePart* part = part_at(step); copies != nullptr && part != nullptr)
      current_.unpack(*part, *copies, read_back_);
    stream_->synchronize();
    std::swap(current_, next_);
  }

  std::vector<int> ring_;
  std::size_t place_ = 0;
  std::unique_ptr<comm::Collectives> collectives_;
  std::unique_ptr<Stream> stream_;
  Parcel current_, next_, ahead_, read_back_;
};

}  // namespace

std::int64_t broadcast_files(const std::vector<SourceFile>& sources, const ScratchFiles* copies,
                             std::unique_ptr<comm::Collectives> collectives, const comm::Topology& topology) {
  const int rank = collectives->rank();
  return Relay(std::move(collectives), topology, rank).run(sources, copies);
}

}  // namespace lockstep::trainer
