! Call the C client from Fortran 2003.

module licraft
    use iso_c_binding
    implicit none

    type, bind(c) :: licraft_report
        integer(c_int32_t) :: size = 696
        integer(c_int32_t) :: event, code, held
        integer(c_int64_t) :: tag, left_ms, ttl_ms
        integer(c_int32_t) :: place, license_days
        character(kind=c_char) :: server(136), text(512)
    end type

    interface
        type(c_ptr) function licraft_new() bind(c)
            import :: c_ptr
        end function

        integer(c_int32_t) function licraft_set(client, name, text) bind(c)
            import :: c_ptr, c_char, c_int32_t
            type(c_ptr), value :: client
            character(kind=c_char), intent(in) :: name(*), text(*)
        end function

        type(c_ptr) function licraft_request(client, features, count, version, wait_ms, tag) bind(c)
            import :: c_ptr, c_char, c_int32_t, c_int64_t
            type(c_ptr), value :: client, version
            character(kind=c_char), intent(in) :: features(*)
            integer(c_int32_t), value :: count
            integer(c_int64_t), value :: wait_ms, tag
        end function

        integer(c_int32_t) function licraft_held(seat, wait_ms, report) bind(c)
            import :: c_ptr, c_int32_t, c_int64_t, licraft_report
            type(c_ptr), value :: seat
            integer(c_int64_t), value :: wait_ms
            type(licraft_report) :: report
        end function

        subroutine licraft_close(client) bind(c)
            import :: c_ptr
            type(c_ptr), value :: client
        end subroutine
    end interface
end module

program example
    use licraft
    implicit none
    type(c_ptr) :: client, seat
    type(licraft_report) :: report

    client = licraft_new()
    if (licraft_set(client, "grace" // c_null_char, "3600" // c_null_char) /= 0) stop 1
    seat = licraft_request(client, "cad" // c_null_char, 1, c_null_ptr, 10000_c_int64_t, 0_c_int64_t)
    ! Call this before each unit of work. In an outage, it pauses for up to `grace` seconds.
    if (licraft_held(seat, -1_c_int64_t, report) == 1) then
        print '(a)', "working with a seat of cad"
    else
        print '(513a)', "no license: ", report%text(:index_of_end(report%text))
    end if
    call licraft_close(client)

contains

    integer function index_of_end(text)
        character(kind=c_char), intent(in) :: text(:)
        index_of_end = 0
        do while (text(index_of_end + 1) /= c_null_char)
            index_of_end = index_of_end + 1
        end do
    end function
end program
