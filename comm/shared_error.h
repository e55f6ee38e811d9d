// An error that all ranks throw at the same point, so that it is reported once and the job can end without
// MPI_Abort. Control::first_error() makes one from the errors of some ranks.
#pragma once

#include <string>
#include <utility>

#include "core/error.h"

namespace lockstep::comm {

class SharedError : public Error {
 public:
  /// `rank` and `host` are where it first occurred; omit them if all ranks detected it together.
  explicit SharedError(Error error, int rank = -1, std::string host = {})
      : Error(std::move(error)), rank_(rank), host_(std::move(host)) {}
  [[nodiscard]] int rank() const noexcept { return rank_; }
  [[nodiscard]] const std::string& host() const noexcept { return host_; }
  /// "rank 1 on node07", or empty.
  [[nodiscard]] std::string origin() const {
    return rank_ < 0 ? "" : "rank " + std::to_string(rank_) + " on " + host_;
  }

 private:
  int rank_;
  std::string host_;
};

/// Call from a catch clause. The std::exception that is being handled, as an Error.
[[nodiscard]] Error current_error();

}  // namespace lockstep::comm
