lockstep_test(
  comm_forecast
  THREADS planned_messages_test.cpp
  SOURCES fabric_test.cpp measured_link_test.cpp plain_time_test.cpp virtual_time_test.cpp wire_shares_test.cpp
  LINKS lockstep::comm lockstep_test_threads)
