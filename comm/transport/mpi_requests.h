// The MPI requests of one transfer. Includes mpi.h: only for .cpp files in this directory.
#pragma once

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "comm/transport/mpi_job.h"

namespace lockstep::comm {

/// The destructor cancels outstanding receives, so that MPI does not write to the caller's buffers
/// afterwards.
class Requests {
 public:
  /// `tag` keeps messages of different calls from matching: on a mismatch Open MPI 4.1 may write past the end
  /// of a shorter buffer.
  Requests(MPI_Comm comm, int tag, std::int64_t piece_bytes)
      : comm_(comm), tag_(tag), piece_bytes_(piece_bytes) {}
  Requests(const Requests&) = delete;
  Requests& operator=(const Requests&) = delete;
  ~Requests() {
    for (std::size_t i = 0; i < requests_.size(); ++i) {
      if (requests_[i] == MPI_REQUEST_NULL) continue;
      if (pieces_[i].expected >= 0) MPI_Cancel(&requests_[i]);
      MPI_Request_free(&requests_[i]);
    }
  }

  void receive(const Recv& receive) {
    for_pieces(receive.data, [&](std::byte* data, int bytes) {
      requests_.push_back(MPI_REQUEST_NULL);
      pieces_.push_back({receive.from, bytes, false});
      check_mpi(MPI_Irecv(data, bytes, MPI_BYTE, receive.from, tag_, comm_, &requests_.back()), "MPI_Irecv");
    });
  }
  void send(const Send& send) {
    for_pieces(send.data, [&](std::byte* data, int bytes) {
      requests_.push_back(MPI_REQUEST_NULL);
      pieces_.push_back({send.to, -1, false});
      check_mpi(MPI_Isend(data, bytes, MPI_BYTE, send.to, tag_, comm_, &requests_.back()), "MPI_Isend");
    });
  }

  /// Polls the requests. Returns how many are outstanding.
  int test(const Operation& operation) {
    int done = 0;
    indices_.resize(requests_.size());
    statuses_.resize(requests_.size());
    const int code = MPI_Testsome(static_cast<int>(requests_.size()), requests_.data(), &done,
                                  indices_.data(), statuses_.data());
    if (code != MPI_SUCCESS && code != MPI_ERR_IN_STATUS) check_mpi(code, "MPI_Testsome");
    for (int i = 0; i < done; ++i) {
      const auto index = static_cast<std::size_t>(indices_[static_cast<std::size_t>(i)]);
      const MPI_Status& status = statuses_[static_cast<std::size_t>(i)];
      require_whole(pieces_[index], status, code == MPI_ERR_IN_STATUS ? status.MPI_ERROR : MPI_SUCCESS,
                    operation);
      pieces_[index].done = true;
      ++complete_;
    }
    return static_cast<int>(pieces_.size()) - complete_;
  }

  [[nodiscard]] std::vector<int> outstanding_peers() const {
    std::vector<int> peers;
    for (const Piece& piece : pieces_) {
      if (!piece.done) peers.push_back(piece.peer);
    }
    std::sort(peers.begin(), peers.end());
    peers.erase(std::unique(peers.begin(), peers.end()), peers.end());
    return peers;
  }

 private:
  struct Piece {
    int peer = 0;
    std::int64_t expected = -1;  ///< bytes to receive; -1: a send
    bool done = false;
  };

  template <class Post>
  void for_pieces(const FlatSpan& data, Post post) {
    auto* first = static_cast<std::byte*>(data.data);
    const auto total = static_cast<std::int64_t>(data.bytes());
    for (std::int64_t at = 0; at < total; at += piece_bytes_) {
      post(first + at, static_cast<int>(std::min(piece_bytes_, total - at)));
    }
  }

  void require_whole(const Piece& piece, const MPI_Status& status, int error,
                     const Operation& operation) const {
    int error_class = MPI_SUCCESS;
    MPI_Error_class(error, &error_class);
    int arrived = 0;
    if (error == MPI_SUCCESS && piece.expected >= 0) MPI_Get_count(&status, MPI_BYTE, &arrived);
    const bool matches = error != MPI_SUCCESS || piece.expected < 0 || arrived == piece.expected;
    if (error_class != MPI_ERR_TRUNCATE && matches) return check_mpi(error, operation.name);
    throw Error(
        Fault::internal,
        fmt::format("{} (sequence {}): rank {} sent {} bytes where {} are expected", operation.name,
                    operation.sequence, piece.peer,
                    error_class == MPI_ERR_TRUNCATE ? "more" : std::to_string(arrived), piece.expected));
  }

  MPI_Comm comm_;
  int tag_;
  std::int64_t piece_bytes_;
  std::vector<MPI_Request> requests_;
  std::vector<Piece> pieces_;
  std::vector<int> indices_;
  std::vector<MPI_Status> statuses_;
  int complete_ = 0;
};

}  // namespace lockstep::comm
