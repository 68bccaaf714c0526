-- phpMyAdmin SQL Dump
-- version 5.2.1
--
-- Written by hand in that program's default layout: one transaction, and keys after the rows.

SET SQL_MODE = "NO_AUTO_VALUE_ON_ZERO";
START TRANSACTION;
SET time_zone = "+00:00";

/*!40101 SET @OLD_CHARACTER_SET_CLIENT=@@CHARACTER_SET_CLIENT */;
/*!40101 SET @OLD_CHARACTER_SET_RESULTS=@@CHARACTER_SET_RESULTS */;
/*!40101 SET @OLD_COLLATION_CONNECTION=@@COLLATION_CONNECTION */;
/*!40101 SET NAMES utf8mb4 */;

-- --------------------------------------------------------

CREATE TABLE `market` (
  `id` int NOT NULL,
  `name` varchar(40) NOT NULL,
  `seal` blob
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;

INSERT INTO `market` (`id`, `name`, `seal`) VALUES
(0, 'Praça d\'Água', 0x00ff),
(4, 'Ribeira; sul', NULL);

DELIMITER $$
CREATE TRIGGER `market_name` BEFORE INSERT ON `market` FOR EACH ROW BEGIN SET NEW.name = UPPER(NEW.name); END
$$
DELIMITER ;

ALTER TABLE `market`
  ADD PRIMARY KEY (`id`);

ALTER TABLE `market`
  MODIFY `id` int NOT NULL AUTO_INCREMENT, AUTO_INCREMENT=9;
COMMIT;

/*!40101 SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT */;
/*!40101 SET CHARACTER_SET_RESULTS=@OLD_CHARACTER_SET_RESULTS */;
/*!40101 SET COLLATION_CONNECTION=@OLD_COLLATION_CONNECTION */;
