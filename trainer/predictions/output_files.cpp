#include "trainer/predictions/output_files.h"

#include <cerrno>
#include <cstring>

namespace lockstep::trainer {

TextOutput::TextOutput(const std::string& path)
    : partial_(path), file_(partial_.temporary_path(), std::ios::binary) {
  check();
}

void TextOutput::check() const {
  if (!file_) partial_.fail(std::strerror(errno));
}

void TextOutput::write(const std::string& text) {
  file_ << text;
  check();
}

void TextOutput::finish() {
  file_.close();
  check();
  partial_.finish();
}

ArrayOutput::ArrayOutput(const std::string& path, const PredictionSpec& form)
    : partial_(path),
      file_(data::Hdf5File::create(partial_.temporary_path())),
      has_origins_(form.has_origins),
      samples_(form.samples) {
  file_.set_attribute("/", "format", "lockstep answers 1");
  if (!form.classes.empty()) file_.write_texts("/class_names", form.classes);
  if (!form.numbered_by.empty())
    number_array_ = file_.make_dataset("/" + form.numbered_by, Dtype::i64, Shape{samples_});
}

std::int64_t ArrayOutput::add(const data::Origin& origin) {
  constexpr std::size_t kOriginsPerWrite = 4096;
  if (files_.size() == kOriginsPerWrite) flush_origins();
  files_.push_back(origin.file);
  names_.push_back(origin.name);
  numbers_.push_back(origin.number);
  return flushed_ + std::ssize(files_) - 1;
}

void ArrayOutput::flush_origins() {
  file_.write_texts("/file", files_, flushed_, samples_);
  if (has_origins_) file_.write_texts("/origin", names_, flushed_, samples_);
  if (number_array_) number_array_->write_rows(flushed_, std::ssize(numbers_), flat(std::span(numbers_)));
  flushed_ += std::ssize(files_);
  files_.clear();
  names_.clear();
  numbers_.clear();
}

void ArrayOutput::finish() {
  flush_origins();
  number_array_.reset();
  file_.close();
  partial_.finish();
}

}  // namespace lockstep::trainer
