#include "job/files/file_broadcast.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <deque>
#include <fstream>
#include <future>
#include <map>
#include <set>
#include <span>
#include <utility>

#include "core/device/memory.h"
#include "core/hash.h"

namespace lockstep::trainer {

namespace {

/// Large enough for a disk and a network, small enough that all nodes read parts of one file.
constexpr std::int64_t kPartBytes = 8 << 20;

/// Opening a small file costs a round trip to the server, so a node reads several at once.
constexpr std::size_t kPartPieces = 512, kPieceReaders = 16;

/// A barrier costs round trips. These rounds take a minute at 10 Mbit/s, so no rank waits until its deadline.
constexpr int kRoundsPerBarrier = 8;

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
  std::size_t reader = 0;  ///< a position in the ring
  std::size_t end = 0;     ///< the first position after `reader` that does not get the part
};

/// Appends a file to `parts`. It shares a part with the previous file if that has room.
void add_pieces(std::size_t file, std::int64_t file_bytes, std::vector<FilePart>& parts) {
  for (std::int64_t at = 0; at < file_bytes; at += kPartBytes) {
    const std::int64_t bytes = std::min(kPartBytes, file_bytes - at);
    if (parts.empty() || parts.back().bytes + bytes > kPartBytes || parts.back().pieces.size() == kPartPieces)
      parts.emplace_back();
    parts.back().pieces.push_back({file, at, bytes, parts.back().bytes});
    parts.back().bytes += bytes;
  }
}

/// Writes the bytes of a piece to its copy, and reads them back into the last argument.
using StorePiece = std::function<void(const FilePiece&, std::span<const std::byte>, std::span<std::byte>)>;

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
  /// Reads the part's pieces with up to kPieceReaders threads, and appends the hash.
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
  void unpack(const std::vector<SourceFile>& files, const FilePart& part, const StorePiece& store,
              Parcel& scratch) const {
    scratch.zero_tail(part);
    for (const FilePiece& piece : part.pieces) store(piece, bytes_of(piece), scratch.bytes_of(piece));
    std::uint64_t sent = 0;
    std::memcpy(&sent, bytes() + padded(part), sizeof sent);
    if (scratch.hash_of(part) == sent) return;
    const FilePiece& first = part.pieces.front();
    throw Error(Fault::data,
                "the copy of '" + files[first.file].path + "'" +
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

/// The parts that each rank of a ring reads, by rank.
using RingParts = std::map<int, std::vector<FilePart>>;

/// Passes parts around a ring. In each round, a rank stores and forwards the part that it has just received.
/// If it has received none, it takes the next of its own, so a single reader also keeps all links busy.
class Relay {
 public:
  struct Job {
    const std::vector<SourceFile>& files;
    StorePiece store;  ///< empty: this rank only forwards
    bool stores_own = false;
    std::function<void(const Error&, bool is_read)> on_error;  ///< may throw
    CopyProgress before_round;
  };
  Relay(comm::Collectives& collectives, Job job) : collectives_(collectives), job_(std::move(job)) {}

  /// Collective. Passes each part to the next `receivers` ranks of the ring. Ranks that are not in the ring
  /// only synchronise with it. Returns false if `before_round` has cancelled the copy.
  bool run(RingParts& ring, std::size_t receivers) {
    std::vector<std::deque<const FilePart*>> unread;
    ranks_.clear();
    for (auto& [rank, parts] : ring) {
      unread.emplace_back();
      for (FilePart& part : parts) {
        part.reader = ranks_.size();
        part.end = (part.reader + receivers + 1) % ring.size();
        unread.back().push_back(&part);
      }
      ranks_.push_back(rank);
    }
    place_ = static_cast<std::size_t>(std::ranges::find(ranks_, collectives_.rank()) - ranks_.begin());
    held_.assign(ranks_.size(), nullptr);
    if (place_ < ranks_.size()) read_ahead(unread[place_]);
    while (take_parts(unread)) {
      if (job_.before_round && !job_.before_round(bytes_read_)) {
        if (reading_.valid()) reading_.wait();
        return false;
      }
      pass();
      if (++rounds_ % kRoundsPerBarrier == 0) collectives_.barrier(*stream_);
      stream_->synchronize();
    }
    return true;
  }

 private:
  void attempt(bool is_read, const std::function<void()>& work) const {
    try {
      work();
    } catch (const Error& error) {
      job_.on_error(error, is_read);
    }
  }

  void read_ahead(const std::deque<const FilePart*>& own) {
    if (own.empty()) return;
    reading_ = std::async(std::launch::async, [this, part = own.front()] { ahead_.pack(job_.files, *part); });
  }

  /// Gives each idle rank its next part. Returns whether any rank holds one.
  bool take_parts(std::vector<std::deque<const FilePart*>>& unread) {
    for (std::size_t place = 0; place < held_.size(); ++place) {
      if (held_[place] != nullptr || unread[place].empty()) continue;
      held_[place] = unread[place].front();
      unread[place].pop_front();
      bytes_read_ += held_[place]->bytes;
      if (place != place_) continue;
      attempt(true, [&] { reading_.get(); });
      std::swap(current_, ahead_);
      read_ahead(unread[place]);
    }
    return std::ranges::any_of(held_, [](const FilePart* part) { return part != nullptr; });
  }

  /// Stores this rank's part while all parts move to the next rank, unless that is their end.
  void pass() {
    const std::size_t size = held_.size();
    const FilePart* const own = place_ < size ? held_[place_] : nullptr;
    std::rotate(held_.rbegin(), held_.rbegin() + 1, held_.rend());
    for (std::size_t place = 0; place < size; ++place)
      if (held_[place] != nullptr && held_[place]->end == place) held_[place] = nullptr;
    std::vector<comm::Send> sends;
    std::vector<comm::Recv> receives;
    if (place_ < size) {
      sends.push_back({ranks_[(place_ + 1) % size], current_.message(held_[(place_ + 1) % size])});
      receives.push_back({ranks_[(place_ + size - 1) % size], next_.message(held_[place_])});
    }
    collectives_.exchange(sends, receives, *stream_);
    if (job_.store && own != nullptr && (job_.stores_own || own->reader != place_))
      attempt(false, [&] { current_.unpack(job_.files, *own, job_.store, read_back_); });
    stream_->synchronize();
    std::swap(current_, next_);
  }

  comm::Collectives& collectives_;
  Job job_;
  std::vector<int> ranks_;
  std::size_t place_ = 0;              ///< of this rank in the ring, or else the size of the ring
  std::vector<const FilePart*> held_;  ///< by position in the ring
  std::int64_t bytes_read_ = 0, rounds_ = 0;
  Parcel current_, next_, ahead_, read_back_;
  std::future<void> reading_;
  std::unique_ptr<Stream> stream_ = make_stream(Device{}, {.name = "stage-in"});
};

/// Implements StorePiece for a file that exists.
void store_piece(const SourceFile& copy, const FilePiece& piece, std::span<const std::byte> bytes,
                 std::span<std::byte> read_back) {
  std::ofstream file(copy.path, std::ios::binary | std::ios::in);
  file.seekp(piece.offset).write(reinterpret_cast<const char*>(bytes.data()), piece.bytes);
  if (!file.flush()) throw uncopied(copy.path, std::strerror(errno));
  read_piece(copy, piece, read_back.data());
}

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
  comm::Control control(world.transport(deadline_s));
  const comm::Topology topology = control.collectives().topology();
  std::vector<FilePart> parts;
  for (std::size_t file = 0; file < sources.size(); ++file) add_pieces(file, sources[file].bytes, parts);
  FileBroadcast result;
  RingParts ring;
  for (int node = 0; node < topology.nodes(); ++node) ring[topology.ranks_of(node).front()];
  auto reader = ring.begin();
  for (FilePart& part : parts) {
    if (reader->first == world.rank()) result.bytes_read += part.bytes;
    reader->second.push_back(std::move(part));
    if (++reader == ring.end()) reader = ring.begin();
  }
  const StorePiece store = [&](const FilePiece& piece, auto bytes, auto read_back) {
    copies->write(piece.file, piece.offset, bytes);
    copies->read(piece.file, piece.offset, read_back);
  };
  const auto on_error = [&](const Error& error, bool is_read) {
    if (is_read || on_bad_copy == OnBadCopy::fail) throw Error(error);
    if (result.failure.empty()) result.failure = error.what();
  };
  const auto pause = [&](std::int64_t /*bytes*/) {
    if (before_round) before_round();
    return true;
  };
  Relay(control.collectives(), {sources, copies != nullptr ? store : nullptr, true, on_error, pause})
      .run(ring, ring.size() - 1);
  control.barrier();
  return result;
}

std::string copy_files(const std::vector<FileCopy>& copies, comm::Collectives& collectives,
                       const CopyProgress& on_progress) {
  std::string failure;
  const auto on_error = [&](const Error& error, bool /*is_read*/) {
    if (failure.empty()) failure = error.what();
  };
  std::vector<SourceFile> files;
  std::map<std::set<int>, RingParts> rings;
  RingParts neighbours;  // copies to the next rank use different links, so they all run at once
  for (const auto& [from, to, file] : copies) {
    std::set<int> ranks(to.begin(), to.end());
    if (ranks.contains(collectives.rank()) && !std::ofstream(file.path))
      on_error(uncopied(file.path, std::strerror(errno)), false);
    ranks.insert(from);
    const bool is_for_next = to == std::vector{(from + 1) % collectives.size()};
    RingParts& ring = is_for_next ? neighbours : rings[ranks];
    for (const int rank : to) ring[rank];
    add_pieces(files.size(), file.bytes, ring[from]);
    files.push_back(file);
  }
  const StorePiece store = [&](const FilePiece& piece, auto bytes, auto read_back) {
    store_piece(files[piece.file], piece, bytes, read_back);
  };
  Relay relay(collectives, {files, store, false, on_error, on_progress});
  bool goes_on = relay.run(neighbours, 1);
  for (auto& [ranks, ring] : rings) goes_on = goes_on && relay.run(ring, ring.size() - 1);
  return goes_on ? failure : "the copy was cancelled";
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
