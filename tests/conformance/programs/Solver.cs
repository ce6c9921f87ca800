// A library in C# 7.3.

using LicraftClient;

public static class Solver
{
    public static Seat Take(string key) => Licenses.Checkout("cad", key);

    public static void OnLost(Seat seat, System.Action action) =>
        seat.Lost += why => { if (why.Code == ErrorCode.Lost) action(); };
}
