#include "trainer/files/file_broadcast.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <future>
#include <span>
#include <utility>

#include "comm/collectives.h"
#include "core/device/memory.h"
#include "core/hash.h"

namespace lockstep::trainer {

namespace {

/// Large enough for a disk and a network, small enough that all nodes read parts of one file.
constexpr std::int64_t kPartBytes = 8 << 20;

/// Opening a small file costs a round trip to the server, so a node reads several at once.
constexpr std::size_t kPartPieces = 512, kPieceReaders = 16;

/// Consecutive bytes of one file.
struct FilePiece {
  std::size_t file = 0;
  std::int64_t offset = 0;
  std::int64_t bytes = 0;
  std::int64_t in_part = 0;  ///< the offset of the piece in its FilePart
};

/// A group of pieces that one node reads and sends to the other nodes.
struct FilePart {
  std::vector<FilePiece> pieces;
  std::int64_t bytes = 0;
};

std::vector<FilePart> file_parts_of(const std::vector<SourceFile>& sources) {
  std::vector<FilePart> parts;
  for (std::size_t file = 0; file < sources.size(); ++file)
    for (std::int64_t at = 0; at < sources[file].bytes; at += kPartBytes) {
      const std::int64_t bytes = std::min(kPartBytes, sources[file].bytes - at);
      if (parts.empty() || parts.back().bytes + bytes > kPartBytes ||
          parts.back().pieces.size() == kPartPieces)
        parts.emplace_back();
      parts.back().pieces.push_back({file, at, bytes, parts.back().bytes});
      parts.back().bytes += bytes;
    }
  return parts;
}

Error uncopied(const std::string& path, const std::string& why) {
  return {Fault::data, "cannot copy '" + path + "': " + why, "check the file, or do not stage the data"};
}

void read_piece(const SourceFile& source, const FilePiece& piece, std::byte* into) {
  const int descriptor = ::open(source.path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  if (descriptor < 0) throw uncopied(source.path, std::strerror(errno));
  std::int64_t done = 0;
  ssize_t got = 1;
  while (done < piece.bytes && got > 0) {
    got = ::pread(descriptor, into + done, static_cast<std::size_t>(piece.bytes - done), piece.offset + done);
    if (got < 0 && errno == EINTR)
      got = 1;
    else
      done += std::max<ssize_t>(0, got);
  }
  const std::string why = got < 0 ? std::strerror(errno) : "the file was truncated during the copy";
  ::close(descriptor);
  if (done < piece.bytes) throw uncopied(source.path, why);
}

/// A part on its way: its bytes, filled up to whole words with zeros, and then their hash.
class Parcel {
 public:
  void pack(const std::vector<SourceFile>& sources, const FilePart& part) {
    zero_tail(part);
    const auto read_from = [&](std::size_t first) {
      for (std::size_t i = first; i < part.pieces.size(); i += kPieceReaders)
        read_piece(sources[part.pieces[i].file], part.pieces[i], bytes_of(part.pieces[i]).data());
    };
    std::vector<std::future<void>> readers;
    for (std::size_t first = 1; first < std::min(kPieceReaders, part.pieces.size()); ++first)
      readers.push_back(std::async(std::launch::async, read_from, first));
    read_from(0);
    for (std::future<void>& reader : readers) reader.get();
    const std::uint64_t hash = hash_of(part);
    std::memcpy(bytes() + padded(part), &hash, sizeof hash);
  }
  /// What travels of a part; nothing when there is none.
  [[nodiscard]] FlatSpan message(const FilePart* part) const {
    const std::int64_t length = part == nullptr ? 0 : padded(*part) + std::int64_t{sizeof(std::uint64_t)};
    return {memory_.data(), length, Dtype::u8, Device{}};
  }
  /// Writes the part into its files, and checks that they now hold what was read from the sources.
  void unpack(const FilePart& part, const ScratchFiles& copies, Parcel& scratch) const {
    scratch.zero_tail(part);
    for (const FilePiece& piece : part.pieces) {
      copies.write(piece.file, piece.offset, bytes_of(piece));
      copies.read(piece.file, piece.offset, scratch.bytes_of(piece));
    }
    std::uint64_t sent = 0;
    std::memcpy(&sent, bytes() + padded(part), sizeof sent);
    if (scratch.hash_of(part) == sent) return;
    const FilePiece& first = part.pieces.front();
    throw Error(Fault::data,
                "the copy of '" + copies.name(first.file) + "'" +
                    (part.pieces.size() > 1 ? " or of a later file" : "") + " differs from the original",
                "check this node's disk, memory and network, or do not stage the data");
  }

 private:
  static std::int64_t padded(const FilePart& part) { return (part.bytes + 7) / 8 * 8; }
  [[nodiscard]] std::byte* bytes() const { return static_cast<std::byte*>(memory_.data()); }
  [[nodiscard]] std::span<std::byte> bytes_of(const FilePiece& piece) const {
    return {bytes() + piece.in_part, static_cast<std::size_t>(piece.bytes)};
  }
  void zero_tail(const FilePart& part) { std::memset(bytes() + padded(part) - 8, 0, 8); }
  [[nodiscard]] std::uint64_t hash_of(const FilePart& part) const {
    return hash_floats(memory_.view(Dtype::f32, padded(part) / 4).as<float>());
  }

  Memory memory_ = allocate(Device{}, kPartBytes + 16);
};

/// Passes parts around a ring of one rank a node: in each round every node reads one part and gets all.
class Relay {
 public:
  Relay(std::unique_ptr<comm::Transport> transport, OnBadCopy on_bad_copy)
      : on_bad_copy_(on_bad_copy), stream_(make_stream(Device{}, {.name = "stage-in"})) {
    const comm::Topology topology = transport->topology();
    for (int node = 0; node < topology.nodes(); ++node) ring_.push_back(topology.ranks_of(node).front());
    place_ = static_cast<std::size_t>(std::ranges::find(ring_, transport->rank()) - ring_.begin());
    collectives_ = comm::make_collectives(std::move(transport),
                                          comm::schedules().create("recursive_doubling", Options()));
  }

  /// Copies the files around the ring of nodes. Ranks that are not in the ring only synchronise with it.
  FileBroadcast run(const std::vector<SourceFile>& sources, const ScratchFiles* copies,
                    const std::function<void()>& before_round) {
    const std::vector<FilePart> parts = file_parts_of(sources);
    const auto load = [&](std::size_t first) {
      if (!is_in_ring() || first + place_ >= parts.size()) return;
      ahead_.pack(sources, parts[first + place_]);
      result_.bytes_read += parts[first + place_].bytes;
    };
    std::future<void> loading = std::async(std::launch::async, load, 0);
    for (std::size_t first = 0; first < parts.size(); first += ring_.size()) {
      const std::span<const FilePart> round =
          std::span(parts).subspan(first, std::min(ring_.size(), parts.size() - first));
      loading.get();
      if (before_round) before_round();
      std::swap(current_, ahead_);
      loading = std::async(std::launch::async, load, first + ring_.size());  // while this round travels
      for (std::size_t step = 0; step < ring_.size(); ++step) pass(round, step, copies);
      collectives_->barrier(*stream_);  // so that nobody waits longer than a round takes
      stream_->synchronize();
    }
    loading.get();
    return result_;
  }

 private:
  [[nodiscard]] bool is_in_ring() const { return place_ < ring_.size(); }

  void keep(const FilePart& part, const ScratchFiles& copies) {
    try {
      if (result_.failure.empty()) current_.unpack(part, copies, read_back_);
    } catch (const Error& error) {
      if (on_bad_copy_ == OnBadCopy::fail) throw;
      result_.failure = error.what();
    }
  }

  /// Keeps the part that came in the step before, while it travels on.
  void pass(std::span<const FilePart> round, std::size_t step, const ScratchFiles* copies) {
    const auto part_at = [&](std::size_t behind) {
      const std::size_t from = (place_ + 2 * ring_.size() - behind) % ring_.size();
      return from < round.size() ? &round[from] : nullptr;
    };
    std::vector<comm::Send> sends;
    std::vector<comm::Recv> receives;
    if (is_in_ring() && step + 1 < ring_.size()) {
      sends.push_back({ring_[(place_ + 1) % ring_.size()], current_.message(part_at(step))});
      receives.push_back(
          {ring_[(place_ + ring_.size() - 1) % ring_.size()], next_.message(part_at(step + 1))});
    }
    collectives_->exchange(sends, receives, *stream_);
    if (const FilePart* part = part_at(step); copies != nullptr && part != nullptr) keep(*part, *copies);
    stream_->synchronize();
    std::swap(current_, next_);
  }

  OnBadCopy on_bad_copy_;
  FileBroadcast result_;
  std::vector<int> ring_;
  std::size_t place_ = 0;
  std::unique_ptr<comm::Collectives> collectives_;
  std::unique_ptr<Stream> stream_;
  Parcel current_, next_, ahead_, read_back_;
};

}  // namespace

std::vector<SourceFile> read_sources(std::string_view listing) {
  std::vector<SourceFile> sources;
  for (std::size_t at = 0; at < listing.size();) {
    const std::size_t space = listing.find(' ', at), end = listing.find('\0', at);
    sources.push_back({std::string(listing.substr(space + 1, end - space - 1)),
                       std::stoll(std::string(listing.substr(at, space - at)))});
    at = end + 1;
  }
  return sources;
}

FileBroadcast broadcast_files(const std::vector<SourceFile>& sources, const ScratchFiles* copies,
                              comm::World& world, double deadline_s, OnBadCopy on_bad_copy,
                              const std::function<void()>& before_round) {
  return Relay(world.transport(deadline_s), on_bad_copy).run(sources, copies, before_round);
}

std::string stage_in_text(const std::vector<SourceFile>& sources, const std::string& place, int nodes,
                          double seconds) {
  std::size_t bytes = 0;
  for (const SourceFile& source : sources) bytes += static_cast<std::size_t>(source.bytes);
  return fmt::format("copied {} file{} ({}) to {} on {} in {:.1f} s, reading {} once", sources.size(),
                     sources.size() == 1 ? "" : "s", bytes_text(bytes), place,
                     nodes == 1 ? "this node" : fmt::format("each of {} nodes", nodes), seconds,
                     sources.size() == 1 ? "it" : "them");
}

}  // namespace lockstep::trainer
