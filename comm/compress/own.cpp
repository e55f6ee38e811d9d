#include "comm/compress/own.h"

#include <atomic>
#include <bit>
#include <nlohmann/json.hpp>
#include <numeric>

#include "comm/compress/rules.h"
#include "core/vector/vector.h"

namespace lockstep::comm {
namespace {

using nlohmann::json;

constexpr Setting kOwnSettings[] = {
    {"class", SettingType::text, "", "FILE.py:Class, which you can also give as compress.name"},
    {"args",
     SettingType::texts,
     "[]",
     "its constructor's arguments, such as compress.own.args.ratio=0.01",
     {},
     true},
    {"feedback", SettingType::boolean, "false",
     "error feedback: add what the payload has left out to the next gradient"},
};

std::atomic<CompressorServer> compressor_server{nullptr};

std::uintptr_t address_of(FlatSpan span) { return std::bit_cast<std::uintptr_t>(span.data); }

class Own final : public Compressor {
 public:
  Own(const Options& options, const CompressorContext& context)
      : Compressor(context, options.boolean("feedback")), class_(own_class(options)) {}
  ~Own() override {
    if (!close_request_.empty()) compressor_server.load()(close_request_.c_str());
  }

  /// The bytes are unknown in advance.
  std::int64_t stated_bytes(const Schedule& /*schedule*/, std::int64_t /*step*/) const override { return 0; }

 private:
  [[nodiscard]] std::uintptr_t id() const { return std::bit_cast<std::uintptr_t>(this); }

  json ask(const char* action, json request) const {
    if (compressor_server == nullptr)
      throw Error(Fault::config, "the compressor '" + class_ + "' needs Python",
                  "use it with a script, a model file or DistributedOptimizer");
    request.update({{"do", action}, {"id", id()}, {"class", class_}});
    close_request_ = json{{"do", "close"}, {"id", id()}}.dump();
    json reply = json::parse(compressor_server.load()(request.dump().c_str()));
    if (reply.contains("error")) throw Error(Fault::config, reply["error"], reply["hint"]);
    return reply;
  }

  /// This rank's mean gradient. With error feedback it is weighted by the learning rate, which average()
  /// takes out for the class.
  Units units(const StepNumbers& numbers) const override {
    if (feedback()) return Compressor::units(numbers);
    return {numbers.scale * static_cast<float>(context().ranks), 1 / numbers.scale};
  }

  void average(const Turn& turn) override {
    json tensors = json::array();
    for (const Piece& piece : group().pieces)
      tensors.push_back({piece.slot->name, piece.first, piece.slot->shape.extents()});
    const int gpu = context().device.kind == DeviceKind::cpu ? -1 : context().device.index;
    const float rate = feedback() ? turn.numbers.rate : 1;
    vector::scale(1 / rate, turn.values, turn.stream);
    turn.stream.synchronize();
    const json payload = ask("encode", {{"tensors", tensors},
                                        {"values", address_of(turn.values)},
                                        {"gpu", gpu},
                                        {"seed", key(turn, "own", context().rank)}});
    mark(Phase::encode, turn.stream);
    const FlatSpan mine{std::bit_cast<void*>(payload.at("address").get<std::uintptr_t>()),
                        payload.at("bytes"), Dtype::u8, context().device};
    const std::vector<std::int64_t> sizes = all_gather(mine, turn);
    ask("decode", {{"payloads", address_of(received_.span)},
                   {"sizes", sizes},
                   {"rank", context().rank},
                   {"mean", address_of(turn.mean)}});
    for (const FlatSpan each : {turn.values, turn.mean}) vector::scale(rate, each, turn.stream);
  }

  /// Blocks until `received_` has the payloads of the other ranks in order. Returns the sizes of all.
  std::vector<std::int64_t> all_gather(FlatSpan mine, const Turn& turn) {
    const int rank = context().rank, ranks = context().ranks;
    if (sizes_.span.count == 0) sizes_ = make_array(context().device, Dtype::i64, ranks);
    copy_from_host(&mine.count, sizes_.span.part(rank, 1));
    turn.collectives.gather(sizes_.span.part(rank, 1), sizes_.span, turn.stream);
    turn.stream.synchronize();
    std::vector<std::int64_t> sizes(static_cast<std::size_t>(ranks));
    copy_to_host(sizes_.span, sizes.data());
    const std::int64_t total = std::reduce(sizes.begin(), sizes.end()) - mine.count;
    if (total > received_.span.count) received_ = bytes(total);
    std::vector<Send> sends;
    std::vector<Recv> receives;
    std::int64_t first = 0;
    for (int peer = 0; peer < ranks; ++peer) {
      if (peer == rank) continue;
      sends.push_back({peer, mine});
      receives.push_back({peer, received_.span.part(first, sizes[static_cast<std::size_t>(peer)])});
      first += receives.back().data.count;
    }
    turn.collectives.exchange(sends, receives, turn.stream);
    mark(Phase::wire, turn.stream);
    turn.stream.synchronize();
    return sizes;
  }

  /// The attributes of each parameter's instance, as Base64. Other classes or arguments do not load them.
  void save_more(StateWriter& writer) const override {
    const json states = ask("save", json::object());
    for (const auto& [name, state] : states.items())
      writer.scope(scope()).text(name, state.get<std::string>());
  }

  void load_more(const StateReader& reader) override {
    const StateReader saved = reader.scope(scope());
    json states = json::object();
    for (const Piece& piece : group().pieces)
      if (saved.has(piece.slot->name)) states[piece.slot->name] = saved.text(piece.slot->name);
    if (!states.empty()) ask("load", {{"states", states}});
  }

  /// Names the stored state by the class and its arguments, without the file, so that the file may move.
  [[nodiscard]] std::string scope() const {
    return "class " + class_.substr(class_.find(':', class_.rfind(".py:")) + 1);
  }

  std::string class_;
  FlatArray sizes_, received_;
  mutable std::string close_request_;  ///< empty until the server has a state for id()
};

std::unique_ptr<Compressor> make_own(const Options& options, const CompressorContext& context) {
  if (options.text("class").empty())
    throw Error(Fault::config, "the compressor 'own' needs a class", "set compress.name=FILE.py:Class");
  return std::make_unique<Own>(options, context);
}

/// Local SGD plans with the size of int8 how often it averages the optimizer's state.
TensorFormat assumed_format(const Options& /*settings*/, const Slot& slot) {
  return {.bytes = slot.stored_count, .make = [](const CompressorContext&) -> std::unique_ptr<TensorCodec> {
            throw Error(Fault::config,
                        "this rule needs messages of a fixed size, which your own compressor does not have",
                        "set sync.name to local_sgd, slowmo or diloco, or compress.name to int8 or topk");
          }};
}

}  // namespace

const CompressorRegistry::Row kOwn{
    "own",   "your own Python class with compress() and decompress()",         kOwnSettings, make_own,
    nullptr, {.format = assumed_format, .pattern = PayloadPattern::all_gather}};

const CompressorRegistry::Row& compressor_row(std::string_view name) {
  return name == kOwn.name ? kOwn : compressors().row(name);
}

std::string own_class(const Options& settings) {
  std::string arguments;
  for (const std::string& each : settings.texts("args")) arguments += (arguments.empty() ? "(" : ", ") + each;
  return settings.text("class") + arguments + (arguments.empty() ? "" : ")");
}

bool uses_own_compressor(const CompressionOptions& options) {
  return SlotRules(options).names().contains(std::string(kOwn.name));
}

void set_compressor_server(CompressorServer server) noexcept { compressor_server = server; }

}  // namespace lockstep::comm
