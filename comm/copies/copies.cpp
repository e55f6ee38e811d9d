#include "comm/copies/copies.h"

#include <algorithm>
#include <cassert>
#include <numeric>
#include <tuple>
#include <utility>

namespace lockstep::comm::copies {
namespace {

std::size_t unsigned_size(std::int64_t size) { return static_cast<std::size_t>(size); }

std::uint64_t checksum_of(const Job& job) {
  return std::accumulate(job.sums, job.sums + tiles_in(job.part.size), std::uint64_t{0});
}

std::int64_t bytes_on_gpu(const std::vector<Slot>& slots) {
  std::int64_t bytes = 0;
  for (const Slot& each : slots) bytes += each.block.is_on_gpu ? each.size : 0;
  return bytes;
}

}  // namespace

Copies::Copies(std::unique_ptr<Processor> processor, int kept_sources, std::int64_t room,
               std::unique_ptr<Courier> courier, OnFailure on_failure)
    : processor_(std::move(processor)),
      courier_(std::move(courier)),
      on_failure_(std::move(on_failure)),
      sources_(unsigned_size(kept_sources + 1)),
      room_(room) {
  jobs_ = processor_->allocate(sources_.size() * sizeof(Job), false);
  std::uninitialized_value_construct_n(&job(0), sources_.size());
}

Copies::~Copies() {
  end();
  try {
    processor_->mark()();
  } catch (const Error&) {  // NOLINT(bugprone-empty-catch): a failed GPU runs no more phases
  }
}

Job& Copies::job(std::size_t source) const { return reinterpret_cast<Job*>(jobs_.data.get())[source]; }

void Copies::then(std::function<void()> phase) {
  if (processor_->is_immediate()) return phase();
  processor_->then([this, phase = std::move(phase)] {
    try {
      phase();
    } catch (const Error& error) {
      if (!has_ended_) on_failure_(error);
      for (std::size_t i = 1; i < sources_.size(); ++i) job(i).part.size = 0;  // nothing is decoded
    }
  });
}

std::int64_t Copies::capacity(std::size_t source, std::int64_t size) {
  assert(size > 0 && size % kBlockBytes == 0 && tiles_in(size) <= kMostTiles);
  if (processor_->is_immediate()) return longest_code(size);
  const std::scoped_lock lock(mutex_);
  return sources_.at(source).capacities.next(size);
}

std::uint8_t* Copies::spill_for(std::size_t source, const Part& part) {
  if (processor_->is_immediate() || part.capacity >= longest_code(part.size)) return nullptr;
  Source& own = sources_[source];  // no phase uses these two fields
  if (own.spill_bytes < longest_code(part.size)) {
    Block old = std::exchange(own.spill, processor_->allocate(unsigned_size(longest_code(part.size)), false));
    own.spill_bytes = longest_code(part.size);
    then([this, old = std::move(old)]() mutable {
      const std::scoped_lock lock(mutex_);
      unused_.push_back(std::move(old));
    });
  }
  return own.spill.data.get();
}

void Copies::send(const Offer& offer) {
  const Launch launch{.jobs = &job(0), .values = offer.part.values, .size = offer.part.size};
  processor_->survey(launch);
  then([this, offer, moment = now_, spill = spill_for(0, offer.part)] {
    job(0).spill = spill;
    choose_slot(offer);
    attach_copy(0, moment);
  });
  processor_->encode(launch);
  if (processor_->is_immediate()) return;
  // The spill is with the courier before the message leaves, so a keeper never waits for this GPU.
  then([this] {
    if (const auto spill = record_length(0); !spill.empty()) courier_->send(spill);
  });
}

void Copies::receive(std::span<const Part> parts) {
  assert(parts.size() + 1 == sources_.size());
  std::vector<std::pair<Part, std::uint8_t*>> with_spills;
  std::int64_t largest = 0;
  for (const Part& each : parts) {
    const std::size_t source = with_spills.size() + 1;
    with_spills.emplace_back(each, spill_for(source, each));
    largest = std::max(largest, each.size);
    if (each.size > 0) processor_->copy(each.header, &job(source).header, sizeof(Header));
  }
  then([this, with_spills = std::move(with_spills), moment = now_] {
    for (std::size_t source = 1; source < sources_.size(); ++source) {
      std::tie(job(source).part, job(source).spill) = with_spills[source - 1];
      if (job(source).part.size == 0) continue;
      if (!processor_->is_immediate()) check_header(source);
      attach_copy(source, moment);
      if (!processor_->is_immediate()) courier_->receive(source - 1, record_length(source));
    }
  });
  if (largest == 0) return;
  processor_->decode({.jobs = &job(1), .values = nullptr, .size = largest}, static_cast<int>(parts.size()));
  if (!processor_->is_immediate()) then([this] { verify(); });
}

void Copies::choose_slot(const Offer& offer) {
  Job& own = job(0);
  own.part = offer.part;
  own.scratch = offer.scratch;
  Sighting sighting{
      .size = own.part.size, .checksum = checksum_of(own), .step = offer.step, .event = offer.event};
  std::ranges::copy(own.sketch, sighting.sketch.begin());
  const std::scoped_lock lock(mutex_);
  own.header = {.slot = choice_.choose(sighting, room_ - sources_[0].shelf.bytes()),
                .checksum = sighting.checksum,
                .number = ++sources_[0].parts,
                .layout = offer.layout};
}

void Copies::check_header(std::size_t source) {
  const Job& own = job(source);
  const bool has_length = own.header.length >= 0 && own.header.length <= longest_code(own.part.size);
  if (own.header.number != ++sources_[source].parts || !has_length)
    throw Error(Fault::communication, "NCCL has not delivered a part of a gather",
                "see whether another rank has failed");
}

void Copies::attach_copy(std::size_t source, Moment moment) {
  Job& own = job(source);
  own.copy = nullptr;
  if (own.header.slot == kNoSlot) return;
  const std::scoped_lock lock(mutex_);
  Slot& slot = sources_[source].shelf.use(own.header.slot, own.part.size, moment.round);
  if (processor_->is_immediate() && !slot.block.data)
    slot.block = processor_->allocate(unsigned_size(slot.size), false);
  if (!processor_->is_immediate() && slot.first_round >= moment.complete_rounds) return;
  assert(slot.block.data != nullptr);
  own.copy = slot.block.data.get();
  own.is_filled = std::exchange(slot.is_filled, true) ? 1 : 0;
}

std::span<std::uint8_t> Copies::record_length(std::size_t source) {
  const Job& own = job(source);
  const std::int64_t spilled = std::max<std::int64_t>(own.header.length - own.part.capacity, 0);
  const std::scoped_lock lock(mutex_);
  sources_[source].capacities.record(own.part.size, own.header.length);
  if (source == 0) spilled_bytes_ += spilled;
  return {own.spill, unsigned_size(spilled)};
}

bool Copies::is_damaged(std::size_t source) const {
  return job(source).part.size > 0 && checksum_of(job(source)) != job(source).header.checksum;
}

/// A source's GPU may already have replaced its copy, so it could not send the part again.
void Copies::verify() const {
  for (std::size_t source = 1; source < sources_.size(); ++source)
    if (is_damaged(source))
      throw Error(Fault::device, "a copy of gathered weights is damaged, and the job ends before it is used",
                  "check the memory of the GPUs and the hosts, or set collectives.lossless=false");
}

void Copies::resend() {
  assert(processor_->is_immediate());
  job(0).is_filled = 0;
  processor_->encode({.jobs = &job(0), .values = job(0).part.values, .size = job(0).part.size});
}

void Copies::drop_slots(std::int64_t round, std::int64_t room) {
  const std::scoped_lock lock(mutex_);
  room_ = room;
  for (Source& source : sources_) {
    for (Slot& slot : source.shelf.end_round(round, room)) {
      if (&source == sources_.data()) choice_.forget(slot.number);
      unused_.push_back(std::move(slot.block));
    }
  }
}

void Copies::end_round(int open_rounds, const Budget& budget) {
  then([this, round = now_.round, room = budget.room] { drop_slots(round, room); });
  std::exchange(await_last_round_, processor_->mark())();
  if (open_rounds == 0) await_last_round_();
  ++now_.round;
  now_.complete_rounds = now_.round - open_rounds;
  std::vector<Block> unused;
  {
    const std::scoped_lock lock(mutex_);
    for (Source& each : sources_) each.capacities.end_round(open_rounds);
    unused.swap(unused_);
  }
  unused.clear();
  if (processor_->is_immediate()) return;
  move_to_host(budget.gpu_bytes);
  provide_memory(budget.gpu_bytes);
}

void Copies::provide_memory(std::int64_t gpu_bytes) {
  gpu_bytes -= bytes_on_gpu(usage().slots);
  for (Source& source : sources_) {
    std::vector<Slot> wanted;
    std::unique_lock lock(mutex_);
    for (const auto& [number, slot] : source.shelf.slots())
      if (!slot.block.data) wanted.push_back(slot);
    lock.unlock();
    for (Slot& each : wanted) {
      each.block = processor_->allocate(unsigned_size(each.size), each.size <= gpu_bytes);
      gpu_bytes -= each.block.is_on_gpu ? each.size : 0;
      const std::scoped_lock again(mutex_);
      // The end of the open round may have dropped it meanwhile.
      if (const auto slot = source.shelf.slots().find(each.number); slot != source.shelf.slots().end())
        slot->second.block = std::move(each.block);
    }
  }
}

void Copies::move_to_host(std::int64_t gpu_bytes) {
  if (bytes_on_gpu(usage().slots) <= gpu_bytes) return;
  processor_->mark()();  // no phase runs from here on
  std::int64_t excess = bytes_on_gpu(usage().slots) - gpu_bytes;
  for (Source& source : sources_) {
    for (auto& [number, slot] : source.shelf.slots()) {
      if (excess <= 0 || !slot.block.is_on_gpu) continue;
      Block pinned = processor_->allocate(unsigned_size(slot.size), false);
      processor_->copy(slot.block.data.get(), pinned.data.get(), unsigned_size(slot.size));
      processor_->mark()();
      slot.block = std::move(pinned);
      excess -= slot.size;
    }
  }
}

Usage Copies::usage() {
  const std::scoped_lock lock(mutex_);
  Usage usage{.spilled_bytes = spilled_bytes_, .lacks_room = choice_.lacks_room()};
  for (Source& source : sources_) {
    usage.buffer_bytes += source.spill_bytes + static_cast<std::int64_t>(sizeof(Job));
    for (const auto& [number, slot] : source.shelf.slots())
      if (slot.block.data) usage.slots.push_back(slot);
  }
  return usage;
}

}  // namespace lockstep::comm::copies
