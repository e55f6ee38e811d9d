// The watch: a second communicator over which ranks exchange their positions. A background thread replies, so
// a rank that computes or waits for something else still responds; only one that is dead, stopped or cut off
// does not. Neighbours also compare long calls, to detect mismatched collectives. Includes mpi.h.
#pragma once

#include <mpi.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "comm/failure/mpi_heartbeat.h"
#include "comm/failure/recorder.h"
#include "comm/failure/report.h"
#include "comm/failure/survey.h"
#include "comm/patience.h"
#include "core/system/watchdog.h"

namespace lockstep::comm {

/// Throws Fault::communication with MPI's text when `code` is an error.
void check_mpi(int code, std::string_view call);

/// Polls until the request is complete; false when the deadline expires first, or waiting is `hopeless`.
[[nodiscard]] bool complete_by(MPI_Request& request, const Deadline& deadline, bool crowded = false,
                               const std::function<bool()>& hopeless = {});

class MpiWatch {
 public:
  /// Collective.
  explicit MpiWatch(MPI_Comm world);
  MpiWatch(const MpiWatch&) = delete;
  MpiWatch& operator=(const MpiWatch&) = delete;
  /// Stops answering.
  ~MpiWatch();

  /// Collective, once. From now on the loss of a rank is noticed.
  void guard(const Topology& topology, bool stack_traces);

  /// Where this rank is on a transport. Any thread.
  void publish(int transport, const Position& position);
  /// True when waiting on `transport` is no use: a rank is lost, or calls something else. Any thread.
  [[nodiscard]] bool hopeless(int transport) const noexcept { return lost_ || transport == differing_; }

  /// Both are empty if a rank was lost meanwhile, or the reporter fell silent.
  struct Answers {
    std::optional<RankPositions> positions;  ///< this rank is the reporter, and must call announce()
    std::optional<Error> verdict;            ///< another rank or thread is the reporter
  };
  /// Takes part in the Survey of where ranks are on `transport`, or were at `sequence` if they reached it.
  /// Blocks for some seconds. Any thread.
  [[nodiscard]] Answers ask(int transport, std::int64_t sequence);
  /// Has these ranks write their flight records, and returns what their threads are in. Blocks likewise.
  [[nodiscard]] std::map<int, std::string> request_records(int transport, const std::vector<int>& ranks);
  void announce(const Error& verdict);
  /// The rank that is gone, if waiting is no use because of it.
  [[nodiscard]] std::optional<RankFailure> loss();
  /// Ends the waits of all ranks, including this one, after an error of this rank.
  void announce_failure();
  /// Only in a job of several ranks.
  [[nodiscard]] const Heartbeat& heartbeat() const { return *heartbeat_; }
  /// Writes this rank's record where one is asked for, once. Returns what its threads are in. Any thread.
  const std::string& record();

  /// Collective. True when all ranks came here within the deadline; answers go on meanwhile.
  [[nodiscard]] bool farewell(double deadline_s);
  /// Stops answering. The others do not take this rank for lost when it ends now. `failed`: by an error that
  /// it tells.
  void stop(bool failed = false);
  /// Called when all ranks are known to be done with each other: stops answering and frees the communicator.
  void release();

 private:
  struct Message {
    std::int32_t transport = 0;
    std::int32_t padding = 0;
    Position position;
  };
  struct InFlight {
    int from = 0;  ///< of a received message
    std::vector<char> bytes;
    MPI_Request request = MPI_REQUEST_NULL;
  };
  struct Question {
    int transport = 0;
    int from = 0;
  };

  void serve(Watchdog& self, int nodes);
  // Under the lock:
  void answer_all();
  /// Starts to receive messages of any length with that tag, and removes the complete ones from `pending`.
  [[nodiscard]] std::list<InFlight> receive(int tag, std::list<InFlight>& pending);
  void look_at_calls();
  void hear_comparisons();
  void send(const void* data, std::size_t bytes, int to, int tag);
  /// The next message of that tag, if one has come; returns its sender, else -1.
  int take(int tag, Message& message);
  // Not under it:
  void answer_curious();

  MPI_Comm comm_ = MPI_COMM_NULL;
  int rank_ = 0;
  int size_ = 1;
  bool stack_traces_ = true;
  std::atomic<bool> lost_{false};
  std::atomic<int> differing_{-1};  ///< a transport on which ranks call different things; -1: none
  std::mutex recording_;            // guards `doing_`, and is taken before mutex_
  std::optional<std::string> doing_;
  std::mutex mutex_;  // guards what follows
  Recorder recorder_;
  std::chrono::steady_clock::time_point compared_;  // when calls were compared last
  std::optional<RankFailure> loss_;
  std::vector<Question> curious_;  // who waits to hear what this rank does
  std::unique_ptr<Survey> survey_;
  std::list<InFlight> outgoing_, survey_inbox_, doing_inbox_;  // MPI may still use their buffers
  std::optional<Heartbeat> heartbeat_;
  std::optional<Watchdog> watchdog_;  // empty until guard(), and with one rank
};

}  // namespace lockstep::comm
