#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <chrono>

#include "comm/flight_records.h"
#include "comm/transport/mpi_job.h"
#include "comm/transport/mpi_tags.h"
#include "comm/transport/patience.h"

namespace lockstep::comm {

namespace {

constexpr double kAnswersWithin_s = 2.0;
constexpr double kDoingWithin_s = 3.0;  // finding the names of functions takes a busy machine a second
constexpr auto kLookEvery =
    std::chrono::milliseconds(50);  // 20 wake-ups a second cost nothing, and the answers come at once

}  // namespace

void check_mpi(int code, std::string_view call) {
  if (code == MPI_SUCCESS) return;
  std::array<char, MPI_MAX_ERROR_STRING> text{};
  int length = 0;
  MPI_Error_string(code, text.data(), &length);
  throw Error(Fault::communication, fmt::format("{} failed: {}", call, text.data()),
              "check the output of mpirun for a failed rank or link, or for exhausted MPI resources");
}

bool complete_by(MPI_Request& request, const Deadline& deadline, bool crowded,
                 const std::function<bool()>& hopeless) {
  Patience patience(crowded);
  while (true) {
    int done = 0;
    check_mpi(MPI_Test(&request, &done, MPI_STATUS_IGNORE), "MPI_Test");
    if (done != 0) return true;
    if (deadline.expired() || (hopeless && hopeless())) return false;
    patience.pause();
  }
}

MpiWatch::MpiWatch(MPI_Comm world) {
  check_mpi(MPI_Comm_dup(world, &comm_), "MPI_Comm_dup");
  MPI_Comm_set_errhandler(comm_, MPI_ERRORS_RETURN);
  MPI_Comm_rank(comm_, &rank_);
  MPI_Comm_size(comm_, &size_);
}

MpiWatch::~MpiWatch() { stop(); }

void MpiWatch::stop(bool failed) {
  {
    const std::lock_guard lock(mutex_);
    stop_ = true;
  }
  stopping_.notify_all();
  if (thread_.joinable()) thread_.join();
  if (heartbeat_) heartbeat_->leave(failed);
}

void MpiWatch::publish(int transport, const Position& position) {
  if (!records_calls()) return;
  const std::lock_guard lock(mutex_);
  recorder_.note(transport, position);
}

void MpiWatch::serve() {
  std::unique_lock lock(mutex_);
  while (!stopping_.wait_for(lock, kLookEvery, [this] { return stop_; })) {
    answer_all();
    hear_comparisons();
    look_at_calls();
    if (curious_.empty()) continue;
    lock.unlock();
    answer_curious();
    lock.lock();
  }
}

int MpiWatch::take(int tag, Message& message) {
  int arrived = 0;
  MPI_Status status;
  if (MPI_Iprobe(MPI_ANY_SOURCE, tag, comm_, &arrived, &status) != MPI_SUCCESS || arrived == 0) return -1;
  MPI_Recv(&message, sizeof message, MPI_BYTE, status.MPI_SOURCE, tag, comm_, MPI_STATUS_IGNORE);
  return status.MPI_SOURCE;
}

/// Every call in it returns at once.
void MpiWatch::answer_all() {
  Message question;
  for (int from = take(kAsk, question); from >= 0; from = take(kAsk, question)) answer(question, from);
  outgoing_.remove_if([](Outgoing& each) {
    int done = 0;
    return MPI_Test(&each.request, &done, MPI_STATUS_IGNORE) == MPI_SUCCESS && done != 0;
  });
}

void MpiWatch::answer(const Message& question, int from) {
  const int transport = question.transport;
  // Who was asked before its own wait expired leaves the report to others, so nobody leaves it to this rank.
  if (!reporting_) asked_ = true;
  const bool reporting = !asked_;
  const Call* call = recorder_.find(transport, question.position.sequence);
  if (call == nullptr) call = recorder_.latest(transport);
  const Message message{transport, reporting ? 1 : 0, call != nullptr ? call->position : Position{}};
  send(&message, sizeof message, from, answer_tag(transport));
  curious_.push_back({transport, from});
}

void MpiWatch::send(const void* data, std::size_t bytes, int to, int tag) {
  Outgoing& each = outgoing_.emplace_back();
  const auto* first = static_cast<const char*>(data);
  each.bytes.assign(first, first + bytes);
  MPI_Isend(each.bytes.data(), static_cast<int>(bytes), MPI_BYTE, to, tag, comm_, &each.request);
}

MpiWatch::Answers MpiWatch::ask(int transport, std::int64_t sequence) {
  Answers answers;
  answers.positions.resize(static_cast<std::size_t>(size_));
  answers.doing.resize(static_cast<std::size_t>(size_));
  {
    const std::lock_guard lock(mutex_);
    answers.told_elsewhere = asked_;
    reporting_ = true;
    if (const Call* call = recorder_.find(transport, sequence))
      answers.positions[static_cast<std::size_t>(rank_)] = call->position;
    Message question{transport, 1, {}};
    question.position.sequence = sequence;
    for (int peer = 0; peer < size_; ++peer) {
      if (peer != rank_) send(&question, sizeof question, peer, kAsk);
    }
  }
  const std::vector<std::optional<Message>> heard = collect(transport);
  for (int peer = 0; peer < size_; ++peer) {
    const std::optional<Message>& message = heard[static_cast<std::size_t>(peer)];
    if (!message) continue;
    answers.positions[static_cast<std::size_t>(peer)] = message->position;
    // Two that expired at once see each other report: then the lower one does.
    if (message->reporting != 0 && peer < rank_) answers.told_elsewhere = true;
  }
  collect_doing(transport, answers);
  return answers;
}

std::vector<std::optional<MpiWatch::Message>> MpiWatch::collect(int transport) {
  std::vector<std::optional<Message>> heard(static_cast<std::size_t>(size_));
  const Deadline deadline(kAnswersWithin_s);
  Patience patience;
  for (int missing = size_ - 1; missing > 0 && !deadline.expired();) {
    Message message;
    const int from = take(answer_tag(transport), message);
    if (from < 0) {
      patience.pause();
      continue;
    }
    heard[static_cast<std::size_t>(from)] = message;
    --missing;
  }
  return heard;
}

/// Of those that answered. When all have, each has written its record, too.
void MpiWatch::collect_doing(int transport, Answers& answers) {
  const Deadline deadline(kDoingWithin_s);
  Patience patience;
  auto missing = std::ranges::count_if(answers.positions, [](const auto& each) { return each.has_value(); }) -
                 (answers.positions[static_cast<std::size_t>(rank_)] ? 1 : 0);
  while (missing > 0 && !deadline.expired()) {
    int arrived = 0;
    MPI_Status status;
    check_mpi(MPI_Iprobe(MPI_ANY_SOURCE, doing_tag(transport), comm_, &arrived, &status), "MPI_Iprobe");
    if (arrived == 0) {
      patience.pause();
      continue;
    }
    int length = 0;
    MPI_Get_count(&status, MPI_BYTE, &length);
    std::string text(static_cast<std::size_t>(length), '\0');
    MPI_Recv(text.data(), length, MPI_BYTE, status.MPI_SOURCE, doing_tag(transport), comm_,
             MPI_STATUS_IGNORE);
    answers.doing[static_cast<std::size_t>(status.MPI_SOURCE)] = text;
    --missing;
  }
}

bool MpiWatch::farewell(double deadline_s) {
  MPI_Request request = MPI_REQUEST_NULL;
  if (MPI_Ibarrier(comm_, &request) != MPI_SUCCESS) return false;
  return complete_by(request, Deadline(deadline_s), false, [this] { return lost_.load(); });
}

void MpiWatch::release() {
  stop();
  MPI_Comm_free(&comm_);
}

}  // namespace lockstep::comm
